"""``ctl clients``, ``disconnect`` and ``limit``, with real servers."""

import asyncio
import ssl

import httpx
import pytest

import revstore
from revstore import errors
from revstore.errors import ApiError
from revstore.interfaces.channel import ChannelOptions
from revstore.interfaces.transport import Method, MethodKind, ServeOptions
from revstore.plugin.manager import PluginManager
from revstore.proto import rpc_pb2
from revstore.recipes import Queue
from revstore_features.clients.idle_streams import IDLE_MAX, TOO_MANY_STREAMS
from revstore_features.clients.registry import KEEP_ALIVE
from tests.support.cluster import Cluster
from tests.support.etcd import needs_tools
from tests.support.process import wait_for
from tests.support.releases import RELEASE, release
from tests.support.server import ANY_PORT, start_server
from tests.support.tls.authority import Authority

pytestmark = pytest.mark.slow


def is_refused(url, **login):
    with revstore.connect(url, timeout_s=60, **login) as client:
        try:
            client.get("k")
        except ApiError as error:
            if error != errors.TOO_MANY_REQUESTS:
                raise
            return True
        return False


def add_users(url):
    with revstore.connect(url, timeout_s=60) as client:
        for name in ("root", "ann"):
            client.auth.add_user(name, "p")
            client.auth.grant_role(name, "root")
        client.auth.enable()


def test_incident(tmp_path, cli):
    """Root finds a user on every transport, limits it and disconnects it."""
    urls = f"{ANY_PORT},tcp://127.0.0.1:0,unix://{tmp_path}/s"
    flags = {"listen_client_urls": urls, "bcrypt_cost": 4}
    with start_server("memory", tmp_path / "data", **flags) as server:
        add_users(server.url)
        ctl = cli.ctl(f"{server.url} --user root:p")

        def listed():
            rows = ctl.json("clients --interval 100ms")["connections"]
            return [row for row in rows if row["user"] == "ann"]

        for url in server.ready["addresses"]:
            with revstore.connect(url, user="ann", password="p", timeout_s=60) as ann:
                watch = ann.watch("k")
                (row,) = wait_for(lambda: [r for r in listed() if r["watchers"]], url)
                assert (row["watchers"], row["is_limited"]) == (1, False)
                assert row["age_s"] > 0
                assert row["address"] in ctl.out(f"disconnect {row['address']}")
                assert row["address"] not in [each["address"] for each in listed()]
                watch.close()
        with revstore.connect(
            server.url, user="ann", password="p", timeout_s=60
        ) as ann:
            ann.get("k")
            assert ann.maintenance.healthy(server.url)
            assert len(listed()) == 1
        ctl.out("clients --interval 400ms")
        assert "/revstore.Clients/List" not in server.run_log_text
        assert "no connection" in ctl.error("disconnect 10.0.0.1:1")

        ctl.out("limit set ann --requests 5 --watchers 7")
        expected = {"limits": [{"name": "ann", "requests": 0, "watchers": 7}]}
        assert (
            ctl.json("limit set ann --requests 0") == expected == ctl.json("limit list")
        )
        with httpx.Client(base_url=server.url, trust_env=False, timeout=60) as http:
            login = {"name": "ann", "password": "p"}
            token = http.post("/v3/auth/authenticate", json=login).json()["token"]
            headers = {"authorization": token}
            response = http.post("/v3/kv/range", json={"key": "aw=="}, headers=headers)
            assert "too many requests" in response.text
            assert [row["is_limited"] for row in listed()] == [True]
            metrics = http.get("/metrics").text
            assert 'revstore_limit_refusals_total{limit="requests"} 1' in metrics
        ctl.out("limit remove ann --requests")
        assert not is_refused(server.url, user="ann", password="p")
        assert "no limit" in ctl.error("limit remove ann --requests")
        assert "--requests" in ctl.error("limit set ann", 2)
        assert "no user anne" in ctl.run("limit set anne --watchers 1")[2]


def test_worker_over_its_limit_finishes_its_job(tmp_path, cli):
    """The job does not run again, but no other write passes with it."""
    with start_server("memory", tmp_path / "data", bcrypt_cost=4) as server:
        add_users(server.url)
        ctl = cli.ctl(f"{server.url} --user root:p")
        with revstore.connect(server.url, user="ann", password="p") as ann:
            queue = Queue(ann, "a/claims/queue", ttl_s=600)
            jobs = []
            for _ in range(3):
                queue.put("work")
                jobs.append(queue.take())
            ctl.out("limit set ann --requests 0")
            with jobs[0]:
                pass
            writes = (revstore.Put("result", ""), revstore.Delete("data"))
            for job, write in zip(jobs[1:], writes, strict=True):
                with pytest.raises(ApiError, match="too many requests"):
                    job.done(write)
            ctl.out("limit remove ann")
            assert queue.count() == 2


def test_gateway_responds_to_a_limit_with_429(tmp_path, cli):
    """That holds for a call, a lock, an observer and a watcher, but not for a release."""
    with start_server("memory", tmp_path / "data", bcrypt_cost=4) as server:
        add_users(server.url)
        ctl = cli.ctl(f"{server.url} --user root:p")
        with httpx.Client(base_url=server.url, trust_env=False, timeout=60) as http:
            login = http.post(
                "/v3/auth/authenticate", json={"name": "ann", "password": "p"}
            )
            http.headers["authorization"] = login.json()["token"]
            key = http.post("/v3/lock/lock", json={"name": "aw=="}).json()["key"]
            waiting = {
                "lock/lock": {"name": "aw=="},
                "election/observe": {"name": "ZQ=="},
                "watch": {"create_request": {"key": "aw=="}},
            }
            for option, requests in (
                ("--watchers", waiting),
                ("--requests", waiting | {"kv/range": {"key": "aw=="}}),
            ):
                ctl.out(f"limit set ann {option} 0")
                for path, request in requests.items():
                    response = http.post(f"/v3/{path}", json=request)
                    assert response.status_code == 429, (option, path)
                    assert "etcdserver: too many requests" in response.text
            assert http.post("/v3/lock/unlock", json={"key": key}).status_code == 200


@pytest.mark.parametrize(
    "name", ["grpc", "tcp", pytest.param("grpcio", marks=pytest.mark.long)]
)
def test_leaked_streams_end_on_every_transport(tmp_path, cli, name):
    """The client of the oldest stream gets an error, and the newest stream works."""
    url = ANY_PORT.replace("http", "tcp") if name == "tcp" else ANY_PORT
    flags = {"listen_client_urls": url, "transport": name, "bcrypt_cost": 4}

    async def leak(url):
        channel = (
            PluginManager().make_transport(name, {}).open_channel(url, ChannelOptions())
        )
        login = rpc_pb2.AuthenticateRequest(
            name="ann", password="p"
        ).SerializeToString()
        body = await channel.unary("/etcdserverpb.Auth/Authenticate", login)
        metadata = {"token": rpc_pb2.AuthenticateResponse.FromString(body).token}
        streams = []
        for _ in range(2 * IDLE_MAX):
            streams.append(await channel.bidi_stream(KEEP_ALIVE, metadata))
            await streams[-1].send(b"")
            assert await streams[-1].receive()
        with pytest.raises(ApiError) as ended:
            await streams[0].receive()
        await channel.close()
        return ended.value

    with start_server("memory", tmp_path / "data", **flags) as server:
        add_users(server.url)
        cli.ctl(f"{server.url} --user root:p").out("limit set ann --requests 0")
        assert asyncio.run(leak(server.url)) == TOO_MANY_STREAMS


@pytest.mark.parametrize("name", ["grpc", "tcp"])
def test_pause_ends_by_itself(name):
    """A paused connection is not read until its time is over."""

    async def scenario():
        loop, seen = asyncio.get_running_loop(), []

        def serve(call, message):
            seen.append(message)
            call.reply(b"")

        transport = PluginManager().make_transport(name, {})
        table = {"/s/m": Method("/s/m", MethodKind.UNARY, serve)}
        url = ANY_PORT.replace("http", "tcp") if name == "tcp" else ANY_PORT
        server = await transport.serve_clients(table, ServeOptions([url]))
        channel = transport.open_channel(server.addresses()[0], ChannelOptions())
        await channel.unary("/s/m", b"first")
        (connection,) = server.client_connections()
        loop.call_later(0.04, seen.append, b"still paused")
        connection.pause(0.05)
        await channel.unary("/s/m", b"second")
        await channel.close()
        await server.drain(0)
        return seen

    assert asyncio.run(scenario()) == [b"first", b"still paused", b"second"]


def test_certificate_on_the_gateway(tmp_path, cli):
    """Without authentication, a certificate's limit holds for JSON requests too."""
    ca = Authority(tmp_path)
    ca.sign("server", "server", "IP:127.0.0.1")
    ca.sign("app", "app")
    crt, key = ca.key_pair("app")
    tls = ca.server_tls()
    flags = {
        "listen_client_urls": "https://127.0.0.1:0",
        "cert_file": tls.cert_file,
        "key_file": tls.key_file,
        "trusted_ca_file": ca.path("ca.crt"),
    }
    context = ssl.create_default_context(cafile=ca.path("ca.crt"))
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    context.load_cert_chain(crt, key)
    with start_server("memory", tmp_path / "data", **flags) as server:
        ctl = cli.ctl(
            f"{server.url} --cacert {ca.path('ca.crt')} --cert {crt} --key {key}"
        )
        assert ctl.run("limit set app --requests 0")[0] == 0
        assert "too many requests" in ctl.error("get k")
        with httpx.Client(verify=context, trust_env=False, timeout=60) as http:
            response = http.post(f"{server.url}/v3/kv/range", json={"key": "aw=="})
        assert "too many requests" in response.text
        assert "CN=app" in ctl.out("clients --interval 100ms")
        ctl.out("limit remove app")


@pytest.mark.long
def test_grpcio_lists_its_watchers(tmp_path, cli):
    """grpcio reports no connections, so its clients have no age."""
    with start_server("memory", tmp_path / "data", transport="grpcio") as server:
        ctl = cli.ctl(server.url)
        with revstore.connect(server.url, timeout_s=60) as client, client.watch("k"):
            row = ctl.json("clients --interval 100ms")["connections"][0]
            assert (row["watchers"], row["age_s"]) == (1, None)
            ctl.out(f"disconnect {row['address']}")


@pytest.mark.long
@needs_tools
def test_limits_reach_every_member_and_change_no_hash(tmp_path, cli):
    """A limit reaches members that were down, old or absent, and all hashes agree."""
    ann = {"user": "ann", "password": "p"}
    with Cluster(tmp_path, ["lmdb"] * 3, ["--bcrypt-cost=4"]) as cluster:
        first, down, old = cluster.members.values()
        old.command = [*release(RELEASE, tmp_path / "release"), *old.command[1:]]
        cluster.start()
        cluster.ctl("put", "k", "v")
        add_users(first.url)
        ctl = cli.ctl(f"{first.url} --user root:p")

        def hashes():
            def one(member):
                login = {"user": "root", "password": "p", "timeout_s": 60}
                with revstore.connect(member.url, **login) as client:
                    client.get("k")
                    return client.maintenance.hash_kv().hash

            return {one(member) for member in cluster.members.values()}

        before = hashes()
        down.stop()
        code, _, warnings = ctl.run("limit set ann --requests 0")
        assert code == 0
        assert "older revstore" not in warnings
        down.start()
        first.restart(kill=True)
        wait_for(lambda: is_refused(down.url, **ann), "the limit")
        assert is_refused(first.url, **ann)
        wait_for(lambda: is_refused(old.url, **ann), "the limit")
        assert hashes() == before
        assert len(before) == 1

        old.stop()
        old.command = cluster.command(old)
        old.start()
        assert is_refused(old.url, **ann)
        cluster.ctl("auth", "disable", "--user=root:p")
        added = cluster.add("d", "lmdb", learner=False)
        cluster.ctl("auth", "enable")
        assert is_refused(added.url, **ann)
