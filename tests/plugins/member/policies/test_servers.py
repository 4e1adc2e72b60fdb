"""Quotas for prefixes and ``ctl limit``, with real servers and clients."""

import json
from base64 import b64encode
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import count
from threading import Event

import httpx
import pytest

import revstore
from revstore.errors import REFUSED_BY_POLICY, RefusedError
from revstore.recipes import Election
from revstore_member.replica.policies.policy_queue import WINDOW_BYTES
from tests.support.cluster import Cluster
from tests.support.etcd import needs_tools
from tests.support.process import wait_for
from tests.support.releases import RELEASE, release
from tests.support.server import start_server
from tests.support.servers.mixed_cluster import MixedCluster

pytestmark = pytest.mark.slow

STORE_BYTES = 16 << 20
QUOTA_BYTES = 1 << 20
VALUE = bytes(range(256)) * 256
REFUSALS_MIN = 15
"""For each interface of each member, so that the flood is larger than the store."""


def test_commands(tmp_path, cli):
    """Quotas are set, listed, measured and lifted, and mistakes get advice."""
    with start_server("memory", tmp_path / "data") as server:
        ctl = cli.ctl(server.url)
        ctl.out("put /a/1 one")
        code, _, warnings = ctl.run("limit set --prefix /a/ --bytes 1KiB --keys 5")
        assert code == 0
        assert "--when-full compact" in warnings
        assert "confirmed" not in warnings
        ctl.run("limit set /a/ --prefix --keys 1")
        quota = {"prefix": "/a/", "bytes": 1024, "keys": 1}
        used = {"used_bytes": 7, "used_keys": 1}
        assert ctl.json("limit list") == {"limits": [], "quotas": [quota | used]}
        assert "its quota is 1" in ctl.error("put /a/2 two")
        metrics = httpx.get(f"{server.url}/metrics").text
        assert 'revstore_prefix_usage{prefix="/a/",unit="bytes"} 7' in metrics
        assert 'revstore_policy_refusals_total{policy="quota"} 1' in metrics
        for line, advice in [
            ("set ann --bytes 1MB", "add --prefix"),
            ("set --prefix /a/ --requests 1", "drop --prefix"),
            ("set --prefix /a/", "--bytes, --keys or both"),
            ("set --prefix '' --keys 1", "give a name"),
            ("set --prefix /a/ --bytes 1G", "ambiguous"),
            ("set --prefix /a/ --bytes=-1", "from 0 to"),
        ]:
            assert advice in ctl.error(f"limit {line}", 2)
        assert "add --prefix" in ctl.error("limit remove /a/")
        ctl.out("limit remove --prefix /a/ --keys")
        ctl.out("put /a/2 two")
        ctl.out("limit remove --prefix /a/")
        assert ctl.json("limit list") == {"limits": []}


class Tenant:
    """Writes under /a/ to one member. A refusal raises RefusedError."""

    def __init__(self, member, stack):
        login = {"user": "a", "password": "p", "timeout_s": 60}
        self.grpc = stack.enter_context(revstore.connect(member.client_url, **login))
        self.tcp = stack.enter_context(revstore.connect(member.tcp_url, **login))
        self.http = stack.enter_context(httpx.Client(base_url=member.url, timeout=60))
        token = self.post("auth/authenticate", name="a", password="p")["token"]
        self.http.headers["authorization"] = token

    def post(self, path, **fields):
        body = json.dumps(fields, default=lambda data: b64encode(data).decode())
        response = self.http.post(f"/v3/{path}", content=body)
        if REFUSED_BY_POLICY in response.text:
            raise RefusedError(response.status_code, response.text)
        return response.raise_for_status().json()

    def interfaces(self):
        def nested(key):
            put = {"request_put": {"key": key, "value": VALUE}}
            self.post("kv/txn", success=[{"request_txn": {"success": [put]}}])

        return [
            lambda key: self.grpc.put(key, VALUE),
            lambda key: self.tcp.txn([], [revstore.Put(key, VALUE)]),
            lambda key: self.post("kv/put", key=key, value=VALUE),
            nested,
            lambda key: self.post("lock/lock", name=key + b"x" * len(VALUE)),
            lambda key: self.post("election/campaign", name=key, value=VALUE),
            lambda key: Election(self.grpc, key).campaign(VALUE),
        ]


def flood(write, name):
    """Write new keys until enough were refused."""
    refusals = 0
    for number in count():
        try:
            write(b"/a/%s-%d" % (name, number))
        except RefusedError:
            refusals += 1
            if refusals == REFUSALS_MIN:
                return


def add_tenants(url):
    with revstore.connect(url, timeout_s=60) as client:
        client.auth.add_user("root", "p")
        client.auth.grant_role("root", "root")
        for name in "ab":
            client.auth.add_user(name, "p")
            client.auth.add_role(name)
            client.auth.grant_permission(name, "readwrite", prefix=f"/{name}/")
            client.auth.grant_role(name, name)
        client.auth.enable()


def test_flood_of_one_tenant_stops_no_write_of_another(tmp_path, cli):
    """Through every interface of three members, and then by overwriting one key."""
    flags = [f"--quota-backend-bytes={STORE_BYTES}", "--when-full=compact"]
    done = Event()

    def write_as_b(member):
        with revstore.connect(member.url, user="b", password="p", timeout_s=60) as b:
            for number in count(1):
                b.put(f"/b/{member.name}{number % 50}", "v" * 100)
                if done.wait(0.01):
                    return number

    def overwrite(tenant):
        for _ in range(STORE_BYTES // (2 * len(VALUE))):
            tenant.grpc.put("/a/first", VALUE)

    with (
        Cluster(tmp_path, ["lmdb"] * 3, [*flags, "--bcrypt-cost=4"]) as cluster,
        ExitStack() as stack,
    ):
        cluster.start()
        members = list(cluster.members.values())
        add_tenants(members[0].url)
        ctl = cli.ctl(f"{members[0].url} --user root:p")
        for prefix in ("/a/", "/b/"):
            code, _, warnings = ctl.run(
                f"limit set --prefix {prefix} --bytes {QUOTA_BYTES}"
            )
            assert (code, warnings) == (0, "")
        tenants = [Tenant(member, stack) for member in members]
        tenants[0].grpc.put("/a/first", VALUE)
        writes = [write for tenant in tenants for write in tenant.interfaces()]
        assert len(writes) * REFUSALS_MIN * len(VALUE) > STORE_BYTES
        with ThreadPoolExecutor(len(writes) + 3) as pool:
            others = [pool.submit(write_as_b, member) for member in members]
            try:
                list(pool.map(flood, writes, (b"%d" % n for n in count())))
                list(pool.map(overwrite, tenants))
            finally:
                done.set()
            assert all(other.result() > 1 for other in others)

        pairs = list(tenants[0].grpc.range(prefix="/a/"))
        used = sum(len(pair.key) + len(pair.value) for pair in pairs)
        assert QUOTA_BYTES - 2 * len(VALUE) < used <= QUOTA_BYTES + 3 * WINDOW_BYTES
        assert ctl.json("limit list")["quotas"][0]["used_bytes"] == used
        assert ctl.out("alarm list") == ""
        tenants[1].tcp.delete(prefix="/a/")
        tenants[2].grpc.put("/a/again", VALUE)


def assert_reported_and_counted(cli, ours, other):
    """The other member accepts a write, which then counts on ours."""
    ctl = cli.ctl(ours.client_url)
    for line in ("limit set --prefix p/ --keys 1", "limit list"):
        code, _, warnings = ctl.run(line)
        assert code == 0
        (warning,) = [each for each in warnings.splitlines() if "confirmed" in each]
        assert f"{other.name} has not confirmed" in warning
        assert "does not enforce quotas" in warning
    cli.ctl(other.client_url).out("put p/1 v")
    cli.ctl(other.client_url).out("put p/2 v")
    assert "would hold 3 keys" in ctl.error("put p/3 v")
    ours.restart(kill=True)
    wait_for(lambda: "would hold 3 keys" in ctl.error("put p/3 v"), "the quota")


@pytest.mark.long
def test_member_of_the_previous_release_is_reported(tmp_path, cli):
    """It stores the quota, and enforces nothing."""
    with Cluster(tmp_path, ["lmdb"] * 3) as cluster:
        ours, _, old = cluster.members.values()
        old.command = [*release(RELEASE, tmp_path / "release"), *old.command[1:]]
        cluster.start()
        assert_reported_and_counted(cli, ours, old)


@needs_tools
@pytest.mark.long
def test_etcd_member_is_reported(tmp_path, cli):
    """It stores the quota, and enforces nothing."""
    with MixedCluster(tmp_path, ("lmdb", "lmdb", "etcd")) as cluster:
        cluster.start()
        ours, _, etcd = cluster.members.values()
        assert_reported_and_counted(cli, ours, etcd)
