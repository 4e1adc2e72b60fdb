"""The first release's API works, and warns at the line that uses it."""

import asyncio
import contextlib
import inspect
import itertools
import warnings

import pytest

import revstore
from revstore import Compare, Delete, Get, Put
from revstore.client.caller import CallOptions
from revstore.deprecated.names import MOVED
from revstore.errors import UsageError
from revstore.interfaces.backend import (
    VALUE_BYTES_MAX,
    BackendCapabilities,
    Durability,
    KeyspaceBatch,
)
from revstore.interfaces.peers import PeerTls
from revstore.library import methods
from revstore.proto import rpc_pb2
from revstore_memory.backend import MemoryBackend
from tests.support.library import serve

KEYS = [b"\0", b"a", b"b", b"c", b"\xff"]
BOUNDS = list(itertools.product([None, "a", b"b"], [None, "", b"\0", "a", b"c"]))


@contextlib.contextmanager
def deprecated():
    """Expect warnings, all of which point into the body of this block."""
    first = inspect.stack(0)[2].lineno
    with pytest.warns(DeprecationWarning, match="is deprecated") as caught:
        yield
    for warning in caught:
        assert warning.filename == __file__
        assert first < warning.lineno <= first + 3


def selected(key, end, alone):
    """The first release's rule; ``alone`` is True if a key without an end is one key."""
    low = b"\0" if key is None else revstore.library.values.to_bytes(key)
    high = end.encode() if isinstance(end, str) else end
    if high == b"" or (high is None and alone and key is not None):
        return [low]
    return [k for k in KEYS if low <= k and (high in (None, b"\0") or k < high)]


@pytest.fixture(scope="module")
def url(tmp_path_factory):
    with serve(tmp_path_factory.mktemp("server")) as urls:
        yield urls["http"]


@pytest.fixture(params=["embedded", pytest.param("client", marks=pytest.mark.slow)])
def opener(request):
    """Return a function that opens a store with ``revstore`` or ``revstore.aio``."""
    if request.param == "embedded":
        return lambda module: module.open(":memory:")
    url = request.getfixturevalue("url")
    return lambda module: module.connect(url)


@pytest.fixture
def store(opener):
    with opener(revstore) as store:
        store.delete(prefix="")
        store.put_many(dict.fromkeys(KEYS, "v"))
        yield store


@pytest.mark.slow
def test_key_and_end_select_the_same_keys(store):
    """Reads and watches with every kind of bound agree with the old rule."""
    start = store.put_many(dict.fromkeys(KEYS, "w")).revision
    for key, end in BOUNDS:
        with deprecated():
            assert [x.key for x in store.range(key, end)] == selected(key, end, False)
            assert store.count(key, end) == len(selected(key, end, False))
        if not selected(key, end, True):
            continue  # Watching an empty range has always been an error.
        with deprecated():
            watcher = store.watch(key, end, start_revision=start)
        with watcher:
            for wanted in selected(key, end, True):
                assert watcher.next_event().key == wanted
            assert watcher.next_event(timeout_s=0) is None
        if key is not None and end is not None:
            with deprecated():
                assert store.count(key=key, end=end) == len(selected(key, end, True))
                result = store.txn([], [Get(key=key, end=end)]).answers[0]
            assert [x.key for x in result.kvs] == selected(key, end, True)


def test_key_and_end_delete_the_same_keys(store):
    """Old forms of delete remove the old selection, and nothing else."""
    for key, end in BOUNDS[1:]:
        store.put_many(dict.fromkeys(KEYS, "v"))
        with deprecated():
            result = store.delete(key, end, prev_kv=True)
        assert [x.key for x in result.prev] == selected(key, end, True)
    store.put_many(dict.fromkeys(KEYS, "v"))
    with deprecated():
        assert store.txn([], [Delete(key="a", end="c")]).results[0].deleted == 2


@pytest.mark.filterwarnings("ignore::DeprecationWarning")
@pytest.mark.parametrize(
    ("args", "keywords", "error"),
    [
        ((None, None), {}, UsageError),
        (("", "c"), {}, UsageError),
        (("a", "c"), {"prefix": "a"}, UsageError),
        (("a", "c"), {"start": "b"}, UsageError),
        (("a", "c"), {"end": "d"}, TypeError),
        (("a", "c", True), {}, TypeError),
    ],
)
def test_invalid_deletions_stay_invalid(args, keywords, error):
    """The translation never turns a mistake into a deletion."""
    with revstore.open(":memory:") as store:
        store.put_many(dict.fromkeys(KEYS, "v"))
        with pytest.raises(error):
            store.delete(*args, **keywords)
        assert store.count() == len(KEYS)


def test_todays_forms_keep_their_meaning(store):
    """A single key selects only that key, and today's calls do not warn."""
    assert store.count("b") == store.count(key="b", end=None) == 1
    assert store.count("b", end=None) == 1
    assert store.count(start="a", end="c") == store.count(None, end="b") == 2
    result = store.put("a", "1")
    assert {result} == {revstore.PutResult(result.revision)}
    assert result not in (None, "text", revstore.PutResult(0))
    assert f"{result}" == repr(result)


def test_result_of_put_many_is_a_revision(store):
    """The result works in arithmetic, comparisons, formats and arguments."""
    with deprecated():
        first = store.put_many(pairs=[("a", "1")])
    second = store.put_many([("a", "2")])
    with deprecated():
        assert first + 1 == 1 + first == second == store.revision != first
        assert first < second and second - first == 1 and f"{first:d}".isdigit()  # noqa: PT018
        assert store.get("a", revision=first).value == b"1"


def test_leases_by_id(store):
    """``grant`` returns an ID, which other calls accept as ``lease_id``."""
    with deprecated():
        lease = store.grant(60)
        assert store.keep_alive(lease_id=lease) == 60
    assert type(lease) is int
    with deprecated():
        assert store.time_to_live(lease_id=lease).granted_ttl_s == 60
        store.revoke(lease_id=lease)
    assert lease not in store.leases()


async def test_asyncio_forms(opener):
    """The asyncio stores translate too, and warn at the call even inside a task."""
    async with await asyncio.create_task(opener(revstore.aio)) as store:
        await store.delete(prefix="")
        await store.put_many(dict.fromkeys(KEYS, "v"))
        with deprecated():
            async with contextlib.aclosing(store.range("a", "c")) as pairs:
                assert [pair.key async for pair in pairs] == [b"a", b"b"]
        with deprecated():
            assert (await asyncio.create_task(store.delete("a", "c"))).deleted == 2
            await store.revoke(lease_id=await store.grant(60))
        assert inspect.iscoroutinefunction(store.delete)


async def test_embedded_hash_without_await():
    """The hash is that of the revision at the call, and ``await`` does not warn."""
    async with revstore.aio.open(":memory:") as store:
        await store.put("a", "1")
        wanted, unawaited = await store.hash_kv(), store.hash_kv()
        await store.put("a", "2")
        with deprecated():
            assert (unawaited.hash, unawaited.revision) == (wanted.hash, 2)
            assert store.hash_kv() == store.hash_kv() != wanted


def test_embedded_store_forms():
    """``replica`` and ``certificate_users`` are accepted."""
    with deprecated():
        store = revstore.open(":memory:", certificate_users=False)
        assert store.replica.store.revision == 1
    store.close()


@pytest.mark.slow
async def test_client_forms(url, monkeypatch):
    """``serializable`` reaches the request, and the old helpers still call the server."""
    async with revstore.aio.connect(url) as client:
        caller, sent = client._connection.caller, []
        call = caller.call
        monkeypatch.setattr(caller, "call", lambda *a: sent.append(a[1]) or call(*a))
        with deprecated():
            await client.get("a", serializable=True)
            await client.count("a", "c", serializable=True)
            [pair async for pair in client.range(serializable=False)]
        assert [request.serializable for request in sent] == [True, True, False]
        options, request = CallOptions(), rpc_pb2.StatusRequest()
        with deprecated():
            assert (await client.call_at(url, methods.STATUS, request, options)).leader
            assert await client.keeper.once(await client.grant(60), options) == 60
            other = type(client).over(caller, options, None)
        async with other:
            assert await other.count("absent") == 0


@pytest.mark.slow
def test_synchronous_client_forms(url):
    """Calls that run on the client's thread still warn at the caller's line."""
    with revstore.connect(url) as client:
        client.auth.add_role("old")
        with deprecated():
            client.auth.grant_permission("old", "READ", "a", "c")
            assert client.get("absent", serializable=True) is None
        assert [p.end for p in client.auth.role_permissions("old")] == [b"c"]
        with deprecated():
            client.auth.revoke_permission("old", key="a", end="c")
        assert client.auth.role_permissions("old") == ()


@pytest.mark.parametrize("path", MOVED)
def test_old_names_import(path):
    """Each moved name is today's object."""
    module, _, name = path.rpartition(".")
    with deprecated():
        found = getattr(__import__(module, fromlist=[name]), name)
    assert found is eval(MOVED[path])
    assert not hasattr(__import__(module, fromlist=["_"]), "misspelled")


@pytest.mark.parametrize("operator", ["=", "!=", "<", ">"])
def test_compare_as_a_message(operator):
    """A comparison converts to a protobuf message and back."""
    numeric = (Compare.version, Compare.create, Compare.mod, Compare.lease)
    compares = [make(b"k", operator, 7) for make in numeric]
    for compare in [*compares, Compare.value(b"k", operator, b"v")]:
        with deprecated():
            message = compare.message
            assert Compare(message) == Compare(message=message) == compare
        request = rpc_pb2.TxnRequest()
        revstore.library.txn.fill_request(
            request, revstore.Txn([compare]), revstore.library.conversion.BYTES
        )
        assert request.compare[0] == message


def test_old_fields():
    """Old constructor arguments and attributes map to today's; typos still fail."""
    with deprecated():
        assert revstore.TxnResult(True, 2, answers=(Put,)).results == (Put,)
        tls = PeerTls("c", "k", "ca", allowed_names=("n",))
        assert tls.allowed_names == tls.allowed_cns == ("n",)
    with deprecated():
        old = BackendCapabilities(Durability.VOLATILE, False, value_bytes_max=1 << 26)
        assert old.value_bytes_max == VALUE_BYTES_MAX
    with deprecated():
        KeyspaceBatch().ascending = True
        assert not KeyspaceBatch().ascending
    with pytest.raises(TypeError, match="typo"):
        BackendCapabilities(Durability.VOLATILE, False, typo=1)


def test_backend_whose_compact_returns_none():
    """Core can iterate over its result, and the warning names the plugin's file."""
    calls = []

    class Old(MemoryBackend):
        def __init__(self):
            pass

        def compact(self):
            calls.append(self)

    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        assert list(Old().compact()) == []
    assert len(calls) == 1
    assert [warning.filename for warning in caught] == [__file__]
