# Generated from revstore_library/store/aio/store.py by tests.tools.make_sync; do not edit.
"""The ``Store`` API, for embedded stores and for clients of revstore or etcd."""

from __future__ import annotations

from collections.abc import (
    Callable,
    Iterable,
    Iterator,
    Mapping,
    Sequence,
)
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Generic, SupportsIndex, overload

from msgspec import UNSET

from revstore import errors
from revstore.common.closing import Closing
from revstore.common.paths import AnyPath
from revstore.errors import UsageError
from revstore.proto import rpc_pb2
from revstore_library.store import calls
from revstore_library.store.api_errors import typed_error
from revstore_library.store.arguments import (
    Span,
    make_explicit_span,
    make_span,
    span_after,
    to_number,
)
from revstore_library.store.codec_interface import Codec
from revstore_library.store.conversion import BYTES, CodecConverter, Converter
from revstore_library.store.rows import Block, Rows
from revstore_library.store.sync.connection import Access, Connection
from revstore_library.store.sync.expiry import (
    call_with_ttls,
    check_renewable,
    grant_ordinary,
    revoke,
    write_with_ttl,
)
from revstore_library.store.sync.lease import Lease, renew
from revstore_library.store.sync.watch import Watcher
from revstore_library.store.txn import Compare, ExpiringPuts, Guard, Operation, Put
from revstore_library.store.values import (
    DeleteResult,
    HashResult,
    Key,
    KeyValue,
    LeaseInfo,
    Position,
    PutResult,
    T,
    TxnResult,
    V,
    W,
    WatchCanceled,
    WatchEvent,
    to_bytes,
    to_key,
)

if TYPE_CHECKING:
    from revstore_library.store.sync.mirror import Mirror
    from revstore_library.store.sync.transaction import Transaction

PROGRESS_RETRY_S = 0.05
"""Interval between progress requests; etcd ignores them until a watch catches up."""
BATCH_KEYS_MAX = 128
"""Keys in each request of ``get_many``; the default of ``max_txn_ops``."""
COMPACTION_RETRIES = 5


class View(Generic[V]):
    """Read-only view of a store at one revision, returned by ``store.at``.

    All methods select keys the same way: a single ``key``, all keys with a ``prefix``,
    or the range ``start <= key < end``, where either bound can be omitted. They raise
    CompactedError or FutureRevisionError if the revision is not available.
    """

    def __init__(
        self, connection: Connection, converter: Converter[V], revision: int = 0
    ) -> None:
        self._connection = connection
        self._converter = converter
        self._revision = revision

    def get(self, key: Key, *, revision: int = 0) -> KeyValue[V] | None:
        """Return the key's value and revisions, or None if the key does not exist.

        Pass ``revision`` to read the key as of an earlier revision.
        """
        converter = self._converter
        if revision := revision or self._revision:
            return self._connection.call(calls.get(key, revision, converter))
        # This is the library's hottest path, so it avoids calls that change nothing.
        raw = key if type(key) is bytes and key else to_key(key)
        pair: KeyValue[Any] | None = self._connection.get(raw)
        return pair if pair is None or converter.codec is None else converter.load(pair)

    def get_many(
        self, keys: Iterable[Key], *, revision: int = 0
    ) -> list[KeyValue[V] | None]:
        """Return what ``get`` would for each key, in order, all at the same revision.

        The number of keys is not limited.
        """
        if isinstance(keys, str | bytes) or not isinstance(keys, Iterable):
            raise UsageError("get_many expects a list of keys; use get for one key")
        raw_keys = list(map(to_key, keys))
        revision = to_number(revision or self._revision, "revision")
        if not revision:
            if (pairs := self._connection.get_at_once(raw_keys)) is not None:
                return self._converter.load_all(pairs)
            for _ in range(COMPACTION_RETRIES):
                with suppress(errors.CompactedError):  # Between two batches.
                    return self._get_in_batches(raw_keys, 0)
        return self._get_in_batches(raw_keys, revision)

    def _get_in_batches(
        self, keys: list[bytes], revision: int
    ) -> list[KeyValue[V] | None]:
        pairs: list[KeyValue[V] | None] = []
        size = BATCH_KEYS_MAX
        while batch := keys[len(pairs) : len(pairs) + size]:
            call = calls.get_all(batch, revision, self._converter)
            try:
                revision, found = self._connection.call(call)
            except errors.ApiError as error:
                # A client cannot ask for the limits of the server or the transport.
                is_too_large = (
                    isinstance(error, errors.LimitError)
                    or error.code == errors.Code.RESOURCE_EXHAUSTED
                )
                if not is_too_large or len(batch) == 1:
                    raise
                size = len(batch) // 2
            else:
                pairs += found
        return pairs

    def range(
        self,
        key: Key | None = None,
        *,
        prefix: Key | None = None,
        start: Key | None = None,
        end: Key | None = None,
        after: Key | None = None,
        revision: int = 0,
        limit: int = 0,
        reverse: bool = False,
        keys_only: bool = False,
    ) -> Rows[KeyValue[V]]:
        """Iterate over the selected pairs (by default, all of them) in key order.

        All pairs are read at the same revision, even if the store changes in the
        meantime; the result's ``revision`` names it. A ``limit`` of 0 means no limit.
        For the next page, pass the last key of this one as ``after``. With
        ``keys_only``, every value is ``b""``, even if the store has a codec.
        """
        span = make_span(key, prefix, start, end)
        if after is not None:
            span = span_after(span, after, reverse)
        request = rpc_pb2.RangeRequest(
            key=span[0],
            range_end=span[1],
            revision=to_number(revision or self._revision, "revision"),
            limit=to_number(limit, "limit"),
            sort_order="DESCEND" if reverse else "NONE",
            keys_only=keys_only,
        )
        raw = keys_only or self._converter.codec is None
        decode = None if raw else self._converter.load
        return Rows(self._connection.read(request), decode)

    def count(
        self,
        key: Key | None = None,
        *,
        prefix: Key | None = None,
        start: Key | None = None,
        end: Key | None = None,
        revision: int = 0,
    ) -> int:
        """Count the selected keys (by default, all of them)."""
        call = calls.count(
            make_span(key, prefix, start, end), revision or self._revision
        )
        return self._connection.call(call)

    def history(
        self,
        key: Key | None = None,
        *,
        prefix: Key | None = None,
        start: Key | None = None,
        end: Key | None = None,
        since: int = 0,
    ) -> Rows[WatchEvent[V]]:
        """Iterate over historical events for the selected keys, oldest first.

        Starts at revision ``since``, which defaults to the oldest one available.
        """
        span = make_span(key, prefix, start, end)
        decode = None if self._converter.codec is None else self._converter.event
        return Rows(self._events(span, to_number(since, "since")), decode)

    def _events(self, span: Span, since: int) -> Iterator[Block[WatchEvent]]:
        latest = self._connection.call(calls.latest_revision(span))
        latest = min(self._revision or latest, latest)
        first = since or 1
        while first <= latest:
            request = calls.watch(span, first)
            watcher = Watcher(self._connection, request, None, BYTES)
            try:
                with watcher:
                    while watcher.revision < latest:
                        watcher.request_progress()
                        batch = watcher.next_batch(PROGRESS_RETRY_S)
                        if batch is not None and batch.events:
                            since = first
                            events = [e for e in batch.events if e.revision <= latest]
                            yield latest, events
                break
            except WatchCanceled as canceled:
                if not canceled.compact_revision:
                    raise
                if since:
                    raise typed_error(errors.COMPACTED) from canceled
                first = canceled.compact_revision
        yield latest, ()

    def to_arrow(
        self,
        key: Key | None = None,
        *,
        prefix: Key | None = None,
        start: Key | None = None,
        end: Key | None = None,
        since: int | None = None,
    ) -> Any:
        """Return the selected pairs as a ``pyarrow.Table``, for DuckDB or pandas.

        With ``since``, return the events from that revision on, as ``history`` does.
        The return type is Any because pyarrow has no type hints.

        Raises:
            PluginError: pyarrow is not installed.
            CodecError: the values have no common Arrow type.
        """
        from revstore_library.store.arrow import events_table, pairs_table

        if since is None:
            pairs = self.range(key, prefix=prefix, start=start, end=end)
            return pairs_table(list(pairs), self._converter.codec)
        events = self.history(key, prefix=prefix, start=start, end=end, since=since)
        return events_table(list(events), self._converter.codec)


class BaseStore(View[V], Access[V, W], Closing):
    """Base class of ``Store`` and ``TypedStore``."""

    @property
    def revision(self) -> int:
        """The current revision; for a client, the highest one seen (initially 0)."""
        return self._connection.revision

    @property
    def plain(self) -> Store:
        """The same store without its codec: values are bytes."""
        return Store(self._connection)

    def _namespace(self, prefix: Key, codec: Codec[Any] | None) -> BaseStore[Any, Any]:
        # Imported here, because most programs need none.
        from revstore_library.store.sync.namespace import NamespaceConnection

        connection = self._connection
        if raw := to_bytes(prefix, "prefix"):
            connection = NamespaceConnection(connection, raw)
        codec = self._converter.codec if codec is None else codec
        store = Store(connection)
        return store if codec is None else store.with_codec(codec)

    def put(
        self,
        key: Key,
        value: W,
        *,
        lease: SupportsIndex = 0,
        prev_kv: bool = False,
        ttl_s: float | None = None,
    ) -> PutResult[V]:
        """Set the value of a key. The change is durable when this returns.

        With ``ttl_s``, the key is deleted after that many seconds, unless it is written
        again. An embedded store also counts the time for which it is closed.

        If ``lease`` (a lease or its ID) is given, the key is deleted when the lease
        expires or is revoked. With ``prev_kv``, the result includes the previous pair.

        Raises:
            LeaseNotFoundError: the lease has expired or was revoked.
            LimitError: the pair is too large, or the store is full.
        """
        if ttl_s is not None:
            put = partial(
                calls.put, key, value, prev_kv=prev_kv, converter=self._converter
            )
            return write_with_ttl(self._connection, ttl_s, lease, put)
        call = calls.put(key, value, lease, prev_kv, self._converter)
        try:
            return self._connection.call(call)
        except errors.LeaseNotFoundError:
            self._connection.known_leases.note_ended(int(lease))
            raise

    def replace(
        self,
        key: Key,
        value: W,
        *,
        if_revision: int,
        lease: SupportsIndex = 0,
        ttl_s: float | None = None,
    ) -> PutResult[V] | None:
        """Set a key only if it has not changed; return None if it has.

        ``if_revision`` is the key's expected ``mod_revision``, or 0 if the key must not
        exist yet. The other arguments and the errors are those of ``put``, so pass the
        pair's ``lease`` to keep its deadline.
        """
        unchanged = Compare.mod(key, "=", if_revision)

        def make_call(lease: SupportsIndex) -> calls.Call[TxnResult[V]]:
            put = Put(key, value, lease)
            return calls.txn([unchanged], [put], (), self._converter, [])

        if ttl_s is None:
            try:
                result = self._connection.call(make_call(lease))
            except errors.LeaseNotFoundError:
                self._connection.known_leases.note_ended(int(lease))
                raise
        else:
            result = write_with_ttl(self._connection, ttl_s, lease, make_call)
        return PutResult(result.revision) if result.succeeded else None

    def put_many(
        self,
        pairs: Mapping[str, W] | Mapping[bytes, W] | Iterable[tuple[Key, W]],
        /,
        *,
        ttl_s: float | None = None,
    ) -> PutResult[V]:
        """Set several keys in one transaction, given a dict or (key, value) tuples.

        With ``ttl_s``, they expire together; see ``put``.

        Raises:
            ApiError: the same key appears more than once.
            LimitError: there are too many pairs, or they are too large.
        """
        tuples: list[Any] = list(pairs.items() if isinstance(pairs, Mapping) else pairs)
        if not {*map(type, tuples)} <= {tuple, list}:
            raise UsageError("put_many expects a dict or (key, value) tuples")
        dump, raw = self._converter.dump, self._converter.codec is None
        items = [
            (
                key if type(key) is bytes else to_bytes(key),
                value if raw and type(value) is bytes else dump(value),
                0,
            )
            for key, value in tuples
        ]
        if ttl_s is not None:
            put_all = partial(calls.put_all, items)
            return PutResult(write_with_ttl(self._connection, ttl_s, 0, put_all))
        return PutResult(self._connection.put_all(items))

    @overload
    def delete(
        self,
        key: Key | None = None,
        *,
        prefix: Key | None = None,
        start: Key | None = None,
        end: Key | None = None,
        prev_kv: bool = False,
    ) -> DeleteResult[V]: ...
    @overload
    def delete(
        self, key: Key, *, if_revision: int, prev_kv: bool = False
    ) -> DeleteResult[V] | None: ...
    def delete(
        self,
        key: Key | None = None,
        *,
        prefix: Key | None = None,
        start: Key | None = None,
        end: Key | None = None,
        prev_kv: bool = False,
        if_revision: Any = UNSET,
    ) -> DeleteResult[V] | None:
        """Delete the selected keys in one revision; ``prefix=""`` deletes all keys.

        With ``prev_kv`` the result includes the deleted pairs. With ``if_revision``,
        one key is deleted only if that is its ``mod_revision``, or the result is None.

        Raises:
            UsageError: no key, prefix or range was given.
        """
        span = make_explicit_span(key, prefix, start, end)
        if if_revision is UNSET:  # Not None, which may be a revision that is missing.
            call = calls.delete(span, prev_kv, self._converter)
            return self._connection.call(call)
        checked = calls.delete_unchanged(span, if_revision, prev_kv, self._converter)
        return self._connection.call(checked)

    def txn(
        self,
        compare: Sequence[Compare[W]] = (),
        success: Sequence[Operation[W]] = (),
        failure: Sequence[Operation[W]] = (),
    ) -> TxnResult[V]:
        """Atomically run ``success`` if all comparisons hold, or else ``failure``.

        Raises:
            ApiError: two operations change the same key.
            LimitError: there are too many operations, or they are too large.
        """
        expiring: ExpiringPuts = []
        call = calls.txn(compare, success, failure, self._converter, expiring)
        if expiring:
            return call_with_ttls(self._connection, call, expiring)
        return self._connection.call(call)

    def transact(
        self,
        function: Callable[[Transaction[V, W]], T],
        *,
        guard: Guard[W] = (),
        timeout_s: float | None = None,
    ) -> T:
        """Call ``function(transaction)`` as one serializable step; return its result.

        If another writer changes what the function has read, it is called again, so it
        should have no other effects. If it raises an exception, nothing is written.
        ``guard`` has conditions that must be true too, such as a lock's ``holds``.

        Raises:
            GuardFailedError: a guard was false.
            ConflictError: there were still conflicts after ``timeout_s``.
            OutcomeUnknown: the writes take effect once or not at all.
            LimitError: it writes, and uses more keys than ``max_txn_ops``.
        """
        # Imported here, because many programs need none.
        from revstore_library.store.sync.transaction import transact

        return transact(self, function, guard, timeout_s)

    @overload
    def update(
        self,
        key: Key,
        function: Callable[[V | None], W],
        *,
        ttl_s: float | None = None,
        guard: Guard[W] = (),
        timeout_s: float | None = None,
    ) -> V: ...
    @overload
    def update(
        self,
        key: Key,
        function: Callable[[V], W],
        *,
        default: V,
        ttl_s: float | None = None,
        guard: Guard[W] = (),
        timeout_s: float | None = None,
    ) -> V: ...
    def update(
        self,
        key: Key,
        function: Callable[[Any], W],
        *,
        default: V | None = None,
        ttl_s: float | None = None,
        guard: Guard[W] = (),
        timeout_s: float | None = None,
    ) -> V:
        """Replace a key's value with ``function(value)``, and return the new value.

        If the key does not exist, the function gets ``default``. Unless ``ttl_s`` sets
        a new deadline, the key keeps its deadline or lease, and an unchanged value is
        not written. The other arguments and the errors are those of ``transact``.
        """
        from revstore_library.store.sync.transaction import make_update

        return self.transact(
            make_update(key, function, default, ttl_s), guard=guard, timeout_s=timeout_s
        )

    def compact(self, revision: int | None = None, *, physical: bool = False) -> None:
        """Discard the history before a revision; current values are kept.

        Defaults to the current revision, in which case it is always safe to repeat.
        With ``physical``, waits until the history has been removed from the backend.
        A store that was opened with ``quota_bytes`` always waits, so that the next
        write finds the room.

        Raises:
            CompactedError: the given revision was already compacted.
            FutureRevisionError: the store has not reached the revision.
        """
        call = self._connection.call
        physical = physical or self._connection.has_quota
        if revision is not None:
            call(calls.compact(revision, physical))
            return
        latest = call(calls.latest_revision((b"\0", b"")))
        with suppress(errors.CompactedError):
            call(calls.compact(latest, physical))

    def at(self, revision: int) -> View[V]:
        """Return a read-only view of the store as it was at a revision."""
        revision = to_number(revision, "revision", 1)
        return View(self._connection, self._converter, revision)

    def watch(
        self,
        key: Key | None = None,
        *,
        prefix: Key | None = None,
        start: Key | None = None,
        end: Key | None = None,
        start_revision: int = 0,
        after: Position | None = None,
        prev_kv: bool = False,
        puts: bool = True,
        deletes: bool = True,
        progress: bool = False,
    ) -> Watcher[V]:
        """Watch the selected keys (by default, all); use the result in a with block.

        Events are delivered in order, exactly once. The watch starts now, at
        ``start_revision``, or after an event you have already processed
        (``after=event.position``). ``puts=False`` and ``deletes=False`` filter events,
        ``prev_kv`` adds the previous pair, and ``progress`` requests periodic progress
        notifications. The watcher raises WatchCanceled if the start revision has been
        compacted, or if the store has gone back before its position.
        """
        request = calls.watch(make_span(key, prefix, start, end), start_revision, after)
        request.prev_kv, request.progress_notify = prev_kv, progress
        if not puts:
            request.filters.append(request.NOPUT)
        if not deletes:
            request.filters.append(request.NODELETE)
        return Watcher(self._connection, request, after, self._converter)

    def mirror(
        self,
        key: Key | None = None,
        *,
        prefix: Key | None = None,
        start: Key | None = None,
        end: Key | None = None,
        max_lag_s: float = 5.0,
    ) -> Mirror[V]:
        """Copy the selected keys (by default, all) into memory, and keep them current.

        Use the call in a with block. It returns once the copy is complete, and until
        then raises the errors of ``range`` and ``watch``. The mirror counts as
        ``in_sync`` while it is known to be at most ``max_lag_s`` behind.
        """
        # Imported here, because most programs need none.
        from revstore_library.store.sync.mirror import start_mirror

        span = make_span(key, prefix, start, end)
        return start_mirror(self._connection, span, self._converter, max_lag_s)

    def lease(self, ttl_s: int, *, lease_id: int = 0, keep: bool = False) -> Lease:
        """Grant a lease. When it expires or is revoked, its keys are deleted.

        ``ttl_s`` is rounded up to the store's minimum, 2 seconds by default. With
        ``keep``, the lease is renewed in the background. Use the call in a with block
        to revoke the lease at the end.

        Raises:
            ApiError: the ID is in use, or the TTL is too long.
        """
        connection = self._connection
        sent_at = connection.clock()
        granted = grant_ordinary(connection, ttl_s, lease_id)
        lease = Lease(connection, *granted, sent_at)
        return lease.keep() if keep else lease

    def revoke(self, lease: SupportsIndex) -> None:
        """Revoke a lease and delete its keys.

        For the deadline of a key with a ``ttl_s``, it only deletes that key.

        Raises:
            LeaseNotFoundError: it has ended already.
            UsageError: it is the deadline of several keys that have a ``ttl_s``.
        """
        connection, lease_id = self._connection, to_number(lease, "lease")
        try:
            # A deadline's keys in other namespaces count too.
            revoke(connection.root, lease_id)
        except errors.LeaseNotFoundError:
            connection.known_leases.note_ended(lease_id)
            raise
        connection.known_leases.note_ended(lease_id)

    def keep_alive(self, lease: SupportsIndex) -> int:
        """Renew a lease once; return its TTL, or 0 if it no longer exists.

        Raises UsageError if it is the deadline of keys that have a ``ttl_s``.
        """
        lease_id = to_number(lease, "lease")
        check_renewable(self._connection, lease_id)
        return renew(self._connection, lease_id)

    def time_to_live(self, lease: SupportsIndex, *, keys: bool = False) -> LeaseInfo:
        """Return a lease's remaining TTL and, optionally, its keys."""
        info = self._connection.call(calls.time_to_live(lease, keys))
        if not info.granted_ttl_s:
            self._connection.known_leases.note_ended(int(lease))
        return info

    def leases(self) -> list[int]:
        """Return the IDs of all leases."""
        return self._connection.call(calls.leases())

    def hash_kv(self, revision: int = 0) -> HashResult:
        """Return a checksum of the history (etcd's HashKV), for comparing stores.

        Raises CompactedError or FutureRevisionError if the revision is not available.
        """
        return self._connection.call(calls.hash_kv(revision))

    def backup(self, path: AnyPath) -> int:
        """Save a backup for ``revstore.restore`` and return its size in bytes.

        Writes can continue in the meantime. The file is created atomically and durably.

        Raises:
            StorageError: the file cannot be written, or the disk failed.
        """
        return self._connection.backup(path)

    def sync(self) -> None:
        """Flush an embedded store to its backend now.

        This is never needed for durability. It has no effect on a server.
        """
        self._connection.sync()

    def close(self) -> None:
        """Close the store. Idempotent.

        Raises:
            StorageError: the last write to the backend failed. No data is lost: the
                next ``open`` replays the log.
        """
        self._connection.close()

    def __exit__(self, *_: object) -> None:
        if not self._connection.forked:
            self.close()

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self._connection}>"


class Store(BaseStore[bytes, bytes | str]):
    """A key-value store: embedded, or a client of revstore or etcd.

    Keys and values are bytes; a str is encoded as UTF-8.
    """

    def __init__(self, connection: Connection) -> None:
        super().__init__(connection, BYTES)

    def with_codec(self, codec: Codec[T]) -> TypedStore[T]:
        """Return the same store with a codec; see ``revstore.codecs``."""
        return TypedStore(self._connection, CodecConverter(codec))

    @overload
    def namespace(self, prefix: Key) -> Store: ...
    @overload
    def namespace(self, prefix: Key, codec: Codec[T]) -> TypedStore[T]: ...
    def namespace(
        self, prefix: Key, codec: Codec[Any] | None = None
    ) -> BaseStore[Any, Any]:
        """Return a store of the keys under a prefix, which it adds and removes itself.

        Revisions, leases, compactions, backups and ``close`` are the whole store's.
        """
        return self._namespace(prefix, codec)


class TypedStore(BaseStore[T, T]):
    """A store with a codec; returned by ``with_codec`` or ``open(..., codec=...)``."""

    @overload
    def namespace(self, prefix: Key) -> TypedStore[T]: ...
    @overload
    def namespace(self, prefix: Key, codec: Codec[V]) -> TypedStore[V]: ...
    def namespace(
        self, prefix: Key, codec: Codec[Any] | None = None
    ) -> BaseStore[Any, Any]:
        """Like ``Store.namespace``; without a ``codec``, it keeps this store's."""
        return self._namespace(prefix, codec)
