"""A member's reports, on a virtual clock."""

from random import Random

import pytest

from revstore import errors
from revstore.activity.reports import GRACE_S, Load
from revstore.errors import ApiError
from revstore.proto import rpc_pb2 as pb
from revstore_commands.ctl.queries.activity import merge_reports
from revstore_features.activity import monitor, windows
from revstore_features.activity.finished import KeyRange

EVERYTHING = pb.RangeRequest(key=b"\0", range_end=b"\0")


def test_light_load_is_exact(member):
    """Every table has exact rates, and a transaction counts for each of its keys."""
    member.poll()
    put = pb.PutRequest(key=b"/a/b/c/d", value=bytes(100))
    for _ in range(4):
        member.call("KV/Put", put, 0.25, address="h:1")
    member.call("KV/Put", pb.PutRequest(key=b"top", lease=1), 0.5, address="h:2")
    ops = [pb.RequestOp(request_put=pb.PutRequest(key=k)) for k in (b"x/1", b"x/2")]
    member.call("KV/Txn", pb.TxnRequest(success=ops), 0.5, address="h:2")
    report = member.poll()
    assert (report.interval_s, report.total.calls, report.total.errors) == (2, 3, 0.5)
    assert [(r.label, r.calls) for r in report.methods] == [("Put", 2.5), ("Txn", 0.5)]
    assert [(r.label, r.calls) for r in report.clients] == [("h:1", 2), ("h:2", 1)]
    prefixes = {row.label: row.calls for row in report.prefixes}
    assert prefixes == {"/a/b/": 2, "x/": 0.5, "(none)": 0.5}
    keys = {row.label: row.seconds for row in report.keys}
    assert keys == {"/a/b/c/d": 0.5, "top": 0.25, "x/1": 0.125, "x/2": 0.125}
    assert report.keys[0].request_bytes == 2 * put.ByteSize()
    assert [(r.label, r.seconds) for r in report.slowest][2:] == [("/a/b/c/d", 0.25)]
    member.pass_time(monitor.RECENT_S)
    assert member.poll().slowest == []


@pytest.mark.slow
@pytest.mark.parametrize("batched", [False, True])
def test_heavy_load(member, described, batched):
    """Few calls are sampled, yet a hot key and a single listing are both found."""
    member.call("KV/Put", pb.PutRequest(key=b"/big", value=bytes(100_000)))
    random = Random(1)
    member.poll(interval_s=10)
    for step in range(1000):
        keys = [b"/cold/%d" % random.getrandbits(40) for _ in range(24)] + [b"/hot"] * 8
        requests = [pb.RangeRequest(key=key) for key in keys]
        if step == 600:
            requests[17] = EVERYTHING
        if batched:
            member.batch("KV/Range", requests)
        for request in () if batched else requests:
            member.begin("KV/Range", request)
        member.pass_time(0.01)
    report = member.poll()
    assert len(described) < 32_000 / 10
    assert report.total.calls == pytest.approx(3200, rel=0.001)
    assert report.clients[0].calls == pytest.approx(3200, rel=0.1)
    keys = {row.label: row for row in report.keys[:2]}
    assert keys["/hot"].calls == pytest.approx(800, rel=0.2)
    assert keys["(all keys)"].calls == pytest.approx(0.1)


def test_tables_are_bounded():
    """Heavy groups survive any number of light ones, by calls or by bytes."""
    total = Load()
    table = windows.HeavyHitters(total)
    for number in range(3 * windows.GROUPS_MAX):
        name = "calls" if number % 50 == 0 else "bytes" if number == 7 else number
        load = Load(calls=1, response_bytes=10**6 if name == "bytes" else 1)
        total.add(load)
        table.add(name, load, ("", "main" if number % 3 else str(number)))
        assert len(table) <= windows.GROUPS_MAX
    rows = table.rows(2, 1, lambda name: {"label": name})
    assert [(row.label, row.calls) for row in rows] == [("bytes", 1), ("calls", 62)]
    assert rows[1].address == "main"


@pytest.mark.parametrize("ending", ["closes", "stalls"])
def test_sampling_needs_a_viewer(member, described, ending):
    """Nothing is sampled before the first poll, or after the viewer is gone."""
    member.call("KV/Range", EVERYTHING)
    assert described == []
    member.poll()
    member.pass_time(1 + GRACE_S)
    member.call("KV/Range", EVERYTHING)
    assert len(described) == 1
    if ending == "closes":
        member.poll(interval_s=0)
    member.pass_time(1)
    member.call("KV/Range", EVERYTHING)
    assert len(described) == 1
    assert not member.has_scheduled


def test_viewers(member):
    """Viewers have their own options, and their number is limited."""
    member.poll("deep", depth=3, by_host=True)
    for number in range(1, monitor.VIEWERS_MAX):
        member.poll(f"{number}", depth=1)
    with pytest.raises(ApiError, match="viewers"):
        member.poll("one more")
    member.call("KV/Put", pb.PutRequest(key=b"/a/b/c/d"), 0.1, address="[::1]:5")
    views = [member.poll(viewer) for viewer in ("deep", "1")]
    labels = [(view.prefixes[0].label, view.clients[0].label) for view in views]
    assert labels == [("/a/b/c/", "[::1]"), ("/a/", "[::1]:5")]
    with pytest.raises(ApiError, match="malformed"):
        member.poll("1", limit=10**6)


def test_only_root_may_poll(member):
    """Other users get no report and start no sampling."""
    for name in ("root", "guest"):
        member.call("Auth/UserAdd", pb.AuthUserAddRequest(name=name, password="p"))
    member.call(
        "Auth/UserGrantRole", pb.AuthUserGrantRoleRequest(user="root", role="root")
    )
    member.call("Auth/AuthEnable", b"")
    root, guest = (
        pb.AuthenticateResponse.FromString(
            member.call(
                "Auth/Authenticate", pb.AuthenticateRequest(name=n, password="p")
            )
        ).token
        for n in ("root", "guest")
    )
    for token, error in ((None, errors.USER_EMPTY), (guest, errors.PERMISSION_DENIED)):
        with pytest.raises(ApiError, match=error.message):
            member.poll(token=token)
    assert not member.activity.viewers
    member.poll(token=root)
    member.call("KV/Range", EVERYTHING, token=guest, address="h:1")
    member.pass_time(1)
    (client,) = member.poll(token=root).clients
    assert (client.label, client.errors) == ("guest@h:1", 1)


def test_lagging_watchers(member):
    """Only a watcher that does not read is listed, until it reads or leaves."""
    create = pb.WatchCreateRequest(key=b"/w/", range_end=b"/w0")
    request = pb.WatchRequest(create_request=create)
    stuck = member.stream("Watch/Watch", request, "stuck:1", capacity=3)
    member.stream("Watch/Watch", request, "fine:1")
    for _ in range(10):
        member.call("KV/Put", pb.PutRequest(key=b"/w/k"))
    (lagging,) = member.poll().watchers
    assert (lagging.label, lagging.address) == ("/w/*", "stuck:1")
    assert (lagging.state, lagging.revisions_behind) == ("not reading", 8)
    stuck.take_all()
    assert member.poll().watchers[0].state == "catching up"
    for _ in range(3):
        member.settle()
        stuck.take_all()
    assert member.poll().watchers == []
    stuck.cancel()
    assert len(member.replica.client_watches) == 1


@pytest.mark.parametrize(
    ("key", "end", "label"),
    [
        (b"/pods/x\0", b"/pods0", "/pods/*"),
        (b"/pods/x\0", b"\0", "(all keys)"),
        (b"/pods/x", b"/pods0", "/pods/x .. /pods0"),
        (b"a\0", b"z", "a\\x00 .. z"),
        (b"a\0", b"", "a\\x00"),
        (b"m", b"\0", "m .."),
    ],
)
def test_labels(key, end, label):
    """Later pages of a listing have the label of the whole listing."""
    assert KeyRange(key, end).whole().fields()["label"] == label


def test_merging(member):
    """Rows of several members are added up, and keep the busiest member's client."""
    reports = {}
    for name, calls in (("a", 1), ("b", 3)):
        member.poll()
        for _ in range(calls):
            member.call("KV/Range", EVERYTHING, address=name)
        member.pass_time(1)
        reports[name] = member.poll()
    merged = merge_reports(reports, limit=1)
    assert [(row.calls, row.address) for row in merged.keys] == [(4, "b")]
    assert (merged.total.calls, [row.label for row in merged.clients]) == (4, ["b"])
