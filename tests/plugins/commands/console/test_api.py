"""The console's API, against revstore and etcd."""

from __future__ import annotations

import json
import socket
from base64 import b64decode, b64encode
from contextlib import aclosing

import pytest

from revstore.interfaces.channel import ChannelTls
from revstore.proto import rpc_pb2
from revstore_commands.console import listing, live, monitor
from revstore_commands.console.members import Probe
from revstore_commands.console.names import NameReader
from revstore_commands.console.scrape import Metrics
from revstore_library.client.aio import connect
from revstore_library.client.caller import CallOptions
from revstore_library.client.values import Member
from revstore_library.store.arguments import ALL
from revstore_library.store.methods import ALARM
from tests.support.console import open_api
from tests.support.server import start_server
from tests.support.tls.certificates import make_identity

LEASE = 2**63 - 3


@pytest.fixture(autouse=True)
def quick_rounds(monkeypatch):
    monkeypatch.setattr(monitor, "INTERVAL_S", 0.1)
    monkeypatch.setattr(live, "REPORT_INTERVAL_S", 0.02)


@pytest.mark.slow
async def test_browsing(target):
    """The tree, search, values, history and space work at any revision that is kept."""
    url, _ = target
    async with connect(url, timeout_s=60) as store, open_api(url) as api:
        first = (await store.put(b"/b/\xff\n", b"\0one")).revision
        await store.put_many({"/b/dir/x": "old", "/b/dir/Needle": "", "/b/z": "1"})
        last = (await store.put("/b/dir/x", "new")).revision
        binary = r"/b/\xff\x0a"
        assert await api.names(prefix="/b/") == ["/b/dir/", "/b/z", binary]
        assert await api.names(prefix="/b/", revision=str(first)) == [binary]
        assert await api.names("search", text="needle") == ["/b/dir/Needle"]
        pair = (await api.call("key", key=binary))["pair"]
        assert (b64decode(pair["value"]), pair["mod_revision"]) == (
            b"\0one",
            f"{first}",
        )
        history = await api.call("history", key="/b/dir/x")
        assert [each["version"] for each in history["versions"]] == ["2", "1"]
        change = await api.call("change", key="/b/dir/x", old=last - 1, new=last)
        assert change["lines"][1:] == ["-old", "+new"]
        changed = await api.call("differences", prefix="/b/", revision=last - 1)
        assert changed["keys"] == [{"key": "/b/dir/x", "kind": "changed"}]
        usage = await api.call("usage", prefix="/b/")
        assert (usage["root"]["keys"], usage["root"]["versions"]) == (4, 1)
        await store.compact(last)
        assert await api.call("revisions") == {
            "oldest": f"{last}",
            "current": f"{last}",
            "skips": [],
        }
        assert await api.error("children", 410, revision=first) == "compacted"
        assert await api.error("children", 400, revision=last + 9) == "future"


@pytest.mark.slow
async def test_pages_of_names(target, monkeypatch):
    """Pages add up to a long folder, and only etcd 3.4 is made to count its keys."""
    url, _ = target
    monkeypatch.setattr(listing, "PAGE_ENTRIES", 25)
    keys = [f"/p/{number:02}" for number in range(100)]
    async with connect(url, timeout_s=60) as store, open_api(url) as api:
        await store.put_many(dict.fromkeys(keys, ""))
        assert await api.names(prefix="/p/") == keys
        request = rpc_pb2.RangeRequest(key=b"/p/", range_end=b"/p0", limit=3)
        response = await NameReader(store, [ALL])(request)
        version = (await store.maintenance.status()).version
        assert (len(response.kvs), response.more) == (3, True)
        assert response.count == (100 if version.startswith("3.4.") else 0)


@pytest.mark.slow
async def test_editing(target):
    """A write needs the revision that the user saw, and keeps the key's lease."""
    url, _ = target
    value = bytes(range(256))
    put = {"key": "/e", "value": b64encode(value).decode()}
    async with (
        connect(url, timeout_s=60) as store,
        open_api(url, allow_writes=True) as api,
    ):
        stale = (await api.call("put", mod_revision="0", **put))["revision"]
        await store.lease(600, lease_id=LEASE)
        seen = (await store.put("/e", "theirs", lease=LEASE)).revision
        for revision in ("0", stale):
            assert await api.error("put", 409, mod_revision=revision, **put)
            assert await api.error("delete", 409, key="/e", mod_revision=revision)
        assert (await store.get("/e")).value == b"theirs"
        saved = await api.call("put", mod_revision=str(seen), **put)
        pair = await store.get("/e")
        assert (pair.value, pair.lease) == (value, LEASE)
        [lease] = (await api.call("leases"))["leases"]
        assert (lease["id"], lease["keys"]) == (f"{LEASE:x}", ["/e"])
        await api.call("delete", key="/e", mod_revision=saved["revision"])
        assert await store.get("/e") is None


@pytest.mark.slow
async def test_cluster(target):
    """A member has its role, quota and rates; etcd says that it has no ``top``."""
    url, is_etcd = target
    async with open_api(url) as api:
        state = await api.cluster(
            lambda s: (
                s["points"][-1].get("reads") and s["members"][0].get("has_metrics")
            )
        )
        [member] = state["members"]
        assert (member["role"], member["lag"]) == ("leader", 0)
        assert 0 <= member["size"] < member["quota"]
        assert (member["quota_used"] is None) == is_etcd
        if is_etcd:
            assert member["build"] is member["scrub_progress"] is None
            assert await api.error("activity", 200) == "unsupported"
        else:
            assert member["build"]["backend"] == "memory"


@pytest.mark.slow
async def test_live_changes(server, store):
    """A watch streams the changes under its prefix."""
    async with (
        open_api(server.url) as api,
        api.post("watch", {"prefix": "/w/"}) as reply,
    ):
        await reply.content.readline()
        store.put_many({"/w/a": "value", "/x": ""})
        while not (events := json.loads(await reply.content.readline())["events"]):
            pass
        assert [(each["key"], each["size"]) for each in events] == [("/w/a", 5)]


@pytest.mark.slow
async def test_flood_of_changes_is_bounded(server, monkeypatch):
    """A flood gives a short report that says so, and the watch resumes at the present."""
    monkeypatch.setattr(live, "FLOOD_EVENTS", 110)
    monkeypatch.setattr(live, "FLOOD_PAUSE_S", 0)
    async with (
        connect(server.url, timeout_s=60) as store,
        aclosing(live.follow(store, b"/flood/")) as reports,
    ):
        await anext(reports)
        for _ in range(3):
            await store.put_many({f"/flood/{n}": "" for n in range(120)})
        while not (report := await anext(reports))["events"]:
            pass
        assert report["omitted"] >= 20
        assert len(report["events"]) == live.REPORT_EVENTS_MAX
        assert report["flooded"]
        await anext(reports)
        await store.put("/flood/after", "")
        while not (report := await anext(reports))["events"]:
            pass
        assert [event["key"] for event in report["events"]] == ["/flood/after"]


@pytest.mark.slow
async def test_silent_endpoint():
    """An endpoint that accepts connections and never responds is reported in time."""
    with socket.create_server(("127.0.0.1", 0)) as silent:
        url = f"http://127.0.0.1:{silent.getsockname()[1]}"
        async with open_api(url, command_timeout=0.1, dial_timeout=0.1) as api:
            assert await api.error("cluster", 503) == "unreachable"
            assert await api.error("children", 503) == "unreachable"


@pytest.mark.slow
async def test_tls_users_alarms_and_a_lost_member(tmp_path):
    """Over TLS, a user sees only the permitted keys, and a lost member stays listed."""
    authority = make_identity(tmp_path, ca=True)
    cert, key = authority.issue("127.0.0.1").pair
    url = "https://127.0.0.1:0"
    flags = {"listen_client_urls": url, "advertise_client_urls": url, "bcrypt_cost": 4}
    tls = ChannelTls(trusted_ca_file=authority.crt)
    with start_server(
        "memory", tmp_path / "data", cert_file=cert, key_file=key, **flags
    ) as process:
        async with connect(process.url, tls=tls, timeout_s=60) as root:
            await root.put_many(dict.fromkeys(["/a/1", "/b/1", "/c/d/1", "/c/e"], "v"))
            await add_users(root)
        login = {"cacert": authority.crt, "user": "ann:secret"}
        async with open_api(process.url, **login) as api:
            assert await api.names() == ["/a/", "/c/"]
            assert await api.names("search", text="1") == ["/a/1", "/c/d/1"]
            *reports, end = await api.stream("search-values", text="V")
            found = [match["key"] for each in reports for match in each["matches"]]
            assert (found, end["next"]) == (["/a/1", "/c/d/1"], None)
            refusal = await api.error("search-values", 200, text="v", prefix="/b/")
            assert refusal == "denied"
            assert await api.error("key", 403, key="/b/1") == "denied"
            assert await api.error("children", 403, prefix="/b/") == "denied"
            assert await api.error("watch", 200, prefix="/b/") == "denied"
            assert await api.error("activity", 200) == "denied"
        async with open_api(process.url, allow_writes=True, **login) as api:
            action = {"kind": "delete", "prefix": "/b/"}
            assert await api.error("preview", 200, action=action) == "denied"
        login["user"] = "root:secret"
        async with open_api(process.url, **login) as api:
            state = await api.cluster(lambda s: s["members"][0].get("has_metrics"))
            assert state["alarms"] == [{"member": f"{7:016x}", "kind": "NOSPACE"}]
            process.kill()
            state = await api.cluster(lambda s: s["members"][0]["error"])
            assert state["members"][0]["error"]["kind"] == "unreachable"


async def add_users(root):
    alarm = rpc_pb2.AlarmRequest(action="ACTIVATE", memberID=7, alarm="NOSPACE")
    await root.call_endpoint(root.endpoints[0], ALARM, alarm, CallOptions(60))
    for name, role in (("root", "root"), ("ann", "reader")):
        await root.auth.add_user(name, "secret")
        await root.auth.add_role(role)
        await root.auth.grant_role(name, role)
    for prefix in ("/a/", "/c/d/"):
        await root.auth.grant_permission("reader", "READ", prefix=prefix)
    await root.auth.enable()


def test_rates_and_latencies():
    """Rates add up over the members, a restart adds nothing, and a quantile is local."""

    def probe(member, at, ranges, fast, slow):
        bucket = "etcd_disk_wal_fsync_duration_seconds_bucket"
        page = (
            f'grpc_server_started_total{{grpc_method="Range"}} {ranges}\n'
            f'{bucket}{{le="0.1"}} {fast}\n{bucket}{{le="0.2"}} {fast + slow}\n'
            f'{bucket}{{le="+Inf"}} {fast + slow}\n'
        )
        return Probe(Member(member, "", (), ()), metrics=Metrics(page), at=at)

    before = [probe(n, 0, 100, 1000, 0) for n in (1, 2, 3)]
    after = [
        probe(1, 2, 110, 1000, 10),
        probe(2, 2, 130, 1010, 0),
        probe(3, 2, 5, 1, 0),
    ]
    point = monitor.make_point(before, after)
    assert point["reads"] == 20
    assert point["fsync"] == pytest.approx(0.199)
