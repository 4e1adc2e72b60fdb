"""A connection that samples its calls, for the asyncio API.

Invariant: a call's result and its errors are those of the store's own connection.
"""

from __future__ import annotations

import os
from collections.abc import AsyncIterator, Iterable
from contextlib import suppress
from functools import partial
from typing import Any, Self, TypeVar, cast

from google.protobuf.wrappers_pb2 import BytesValue

from revstore.common import native
from revstore.common.prefixes import prefix_end
from revstore.errors import RevstoreError
from revstore.proto import rpc_pb2
from revstore_library.embedded import jobs
from revstore_library.embedded.aio import AsyncMemberConnection
from revstore_library.embedded.recording.lookup import Facts, decode_facts, look_up
from revstore_library.embedded.recording.prefix_tally import PrefixTally
from revstore_library.embedded.recording.sample_file import SampleFile
from revstore_library.embedded.settings import RECORD_VARIABLE
from revstore_library.embedded.sharing.local_copy import UNKNOWN
from revstore_library.embedded.sharing.methods import FACTS_PATH
from revstore_library.store.calls import Call, count
from revstore_library.store.methods import Method, RetryPolicy
from revstore_library.store.rows import Block
from revstore_library.store.values import KeyValue
from revstore_member.api.recording.effects import (
    Effect,
    find_effects,
    get_effect,
    pair_effect,
)
from revstore_member.api.recording.samples import CallSample, KeyFacts, Prefix

T = TypeVar("T")
C = TypeVar("C", bound=AsyncMemberConnection)

_FACTS = Method(FACTS_PATH, BytesValue, RetryPolicy.REPEATABLE)


async def start_recording(connection: C) -> C:
    """Return a stand-in for a connection that has just been opened."""
    recorded = AsyncRecordedConnection(connection, os.environ[RECORD_VARIABLE])
    await recorded.report_store()
    return cast(C, recorded)


class AsyncRecordedConnection:
    """Passes everything on to a connection, and describes some of the calls."""

    def __init__(self, inner: AsyncMemberConnection, path: str) -> None:
        self._inner = inner
        self._path = path
        self._file = SampleFile(path, inner.shell.directory)
        self._tally = PrefixTally()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._inner, name)

    @property
    def root(self) -> Self:
        return self

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (self._inner, self._path)

    def __repr__(self) -> str:
        return repr(self._inner)

    async def call(self, call: Call[T]) -> T:
        if not (weight := self._file.draw(call.method.path)):
            return await self._inner.call(call)
        responses = []

        def decode(response: Any) -> T:
            responses.append(response)
            return call.decode(response)

        started_at = native.monotonic()
        result = await self._inner.call(Call(call.method, call.request, decode))
        effects = find_effects(call.request, responses[-1], self._file.describer.random)
        await self._report(effects, weight, started_at)
        return result

    async def get(self, key: bytes) -> KeyValue | None:
        weight = self._file.draw("get")
        if not weight or self._is_remembered(key):
            return await self._inner.get(key)
        started_at = native.monotonic()
        pair = await self._inner.get(key)
        await self._report([get_effect(key, pair)], weight, started_at)
        return pair

    async def get_at_once(self, keys: list[bytes]) -> list[KeyValue | None] | None:
        started_at = native.monotonic()
        pairs = await self._inner.get_at_once(keys)
        if pairs and (weight := self._file.draw("get_at_once")):
            index = self._file.describer.random.randrange(len(keys))
            effect = get_effect(keys[index], pairs[index], len(keys))
            await self._report([effect], weight, started_at)
        return pairs

    async def put_all(self, items: list[tuple[bytes, bytes, int]]) -> int:
        started_at = native.monotonic()
        revision = await self._inner.put_all(items)
        if items and (weight := self._file.draw("put_all")):
            key, value, _ = self._file.describer.random.choice(items)
            effect = Effect(
                kind="put", keys=len(items), key=key, value=value, revision=revision
            )
            await self._report([effect], weight, started_at)
        return revision

    def read(self, request: rpc_pb2.RangeRequest) -> AsyncIterator[Block[KeyValue]]:
        blocks = self._inner.read(request)
        weight = self._file.draw("read")
        return self._count_rows(request, blocks, weight) if weight else blocks

    async def _count_rows(
        self,
        request: rpc_pb2.RangeRequest,
        blocks: AsyncIterator[Block[KeyValue]],
        weight: float,
    ) -> AsyncIterator[Block[KeyValue]]:
        random = self._file.describer.random
        rows = 0
        pair = None
        try:
            async for revision, block in blocks:
                rows += len(block)
                if random.random() * rows < len(block):
                    pair = random.choice(block)
                yield revision, block
        finally:
            # The program may stop early, and then nothing can be awaited here.
            if request.keys_only:
                effect = Effect(kind="count", counted=rows)
            elif not request.range_end:
                effect = get_effect(request.key, pair)
            elif pair is None:
                effect = Effect(kind="range")
            else:
                effect = pair_effect("range", rows, pair)
            effect.near = request.key
            sample = self._describe(effect, weight)
            self._file.append([sample], None, self._is_attached)

    async def close(self) -> None:
        try:
            if not self._inner.shell.closing and not self._inner.shell.forked:
                await self.report_store()
        finally:
            await self._inner.close()

    async def report_store(self) -> None:
        """Write down the store's size."""
        with suppress(RevstoreError):
            facts, _ = await self._look_up(b"", 0)
            self._file.append([], facts, self._is_attached)
        await self._count_keys(self._tally.frequent())

    @property
    def _is_attached(self) -> bool:
        return getattr(self._inner.shell, "owned_head", True) is None

    def _is_remembered(self, key: bytes) -> bool:
        """Return True if a get will not reach the store; see docs/embedding.md."""
        shell: Any = self._inner.shell
        return self._is_attached and shell.local_copy.get(key) is not UNKNOWN

    async def _report(
        self, effects: list[Effect], weight: float, started_at: float
    ) -> None:
        seconds = native.monotonic() - started_at
        samples = []
        facts = None
        # The call has succeeded, even if the store has closed or failed since.
        with suppress(RevstoreError):
            for effect in effects:
                written = None
                if effect.revision:
                    facts, written = await self._look_up(effect.key, effect.revision)
                samples.append(self._describe(effect, weight, written))
        if samples:
            samples[0].seconds = seconds
            self._file.append(samples, facts, self._is_attached)
        await self._count_keys(self._tally.take_due())

    def _describe(
        self, effect: Effect, weight: float, written: KeyFacts | None = None
    ) -> CallSample:
        sample = self._file.describer.describe(effect, weight, written)
        self._tally.add(sample.prefix)
        return sample

    async def _count_keys(self, prefixes: Iterable[Prefix]) -> None:
        with suppress(RevstoreError):
            for prefix in list(prefixes):
                start = b"".join(prefix)
                keys = await self._inner.call(count((start, prefix_end(start)), 0))
                self._file.append_count(prefix, keys)

    async def _look_up(self, key: bytes, revision: int) -> Facts:
        request = rpc_pb2.RangeRequest(key=key, revision=revision)
        if self._is_attached:
            return await self._inner.call(Call(_FACTS, request, decode_facts))
        return await self._inner.run_job(jobs.inline(partial(look_up, request=request)))
