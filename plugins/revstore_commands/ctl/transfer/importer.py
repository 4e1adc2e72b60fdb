"""Writes a staged file to a cluster, in transactions that fit the server's limits.

Invariants:

1. Every check that can be made in advance is made before the first write.
2. Unless existing keys are to be overwritten, a key is written only by a transaction
   that finds it absent. The exception is a key too large to fit with that comparison.
3. Running an import again after any failure has the result of one complete run.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from enum import StrEnum
from functools import partial

import msgspec

from revstore import Compare, Get, KeyValue, Put, RangeResult, errors
from revstore.client import AsyncClient
from revstore.errors import ApiError
from revstore.hookspecs import ProposedWrite
from revstore_commands.ctl.batches import Batches, is_too_large
from revstore_commands.ctl.objections import Objections
from revstore_commands.ctl.progress import Progress, no_progress
from revstore_commands.ctl.rehearsal import check_access, check_leases, fits
from revstore_commands.ctl.transfer.new_leases import with_new_leases
from revstore_commands.ctl.transfer.records import Record
from revstore_commands.ctl.transfer.staging import StagedFile

_GRANTS_MAX = 3
"""Attempts to write a batch before its new leases expire."""
_LEASE_ADVICE = (
    "--leases=new grants new leases, --leases=skip omits such keys, and "
    "--leases=detach makes them permanent"
)


class Existing(StrEnum):
    """The treatment of a key that already exists with another value or lease."""

    FAIL = "fail"
    SKIP = "skip"
    OVERWRITE = "overwrite"


class Leases(StrEnum):
    """The treatment of a key that had a lease."""

    FAIL = "fail"
    SKIP = "skip"
    DETACH = "detach"
    """Import it without a lease, so that it never expires."""
    KEEP = "keep"
    """Attach it to the lease with the same ID, which must exist."""
    NEW = "new"
    """Attach it to a new lease with the same TTL; see ``new_leases``."""


class ImportCounts(msgspec.Struct):
    """The keys that an import has handled so far."""

    written: int = 0
    unchanged: int = 0
    skipped: int = 0


class Importer:
    """One import: call ``check``, then ``write``."""

    def __init__(
        self,
        client: AsyncClient,
        staged: StagedFile,
        existing: Existing = Existing.FAIL,
        leases: Leases = Leases.FAIL,
        progress: Progress = no_progress,
    ) -> None:
        self.counts = ImportCounts()
        self.objections = Objections()
        """``check`` collects them, for the keys that ``write`` would write."""
        self.permanent_count = 0
        """The keys that ``check`` found with a lease, and that will have none."""
        self.progress = progress
        self._client = client
        self._staged = staged
        self._existing, self._leases = existing, leases
        self._batches = Batches(_size)
        self._lease_digest = staged.lease_digest() if leases is Leases.NEW else b""

    async def check(self, *, is_dry_run: bool = False) -> None:
        """Check leases, sizes, permissions and existing keys. Raises: ConfigError."""
        await self._check_leases()
        if (largest := self._staged.largest()) is not None:
            await self._check_size(largest)
        attaches = self._leases is Leases.KEEP and not is_dry_run
        check = partial(self._check_batch, attaches=attaches)
        await self._for_each_batch("checking keys", check)

    async def write(self) -> None:
        """Write the keys. After a failure, ``counts`` has the acknowledged ones."""
        await self._for_each_batch("importing keys", self._write_batch)

    async def _check_leases(self) -> None:
        if self._leases in (Leases.SKIP, Leases.DETACH):
            skip = self._leases is Leases.SKIP
            self.counts.skipped += skip * self._staged.drop_leases(with_keys=skip)
        elif self._leases is Leases.NEW:
            self.counts.skipped += self._staged.drop_ended()
        for record in self._staged.leased():
            if problem := await self._lease_problem(record):
                raise self._staged.error(record, problem)

    async def _lease_problem(self, record: Record) -> str:
        if self._leases is Leases.FAIL:
            return f"has a lease; {_LEASE_ADVICE}; --leases=keep uses the same lease"
        if self._leases is Leases.NEW:
            problem = (
                "has a lease whose TTL is not in the file; set one with --lease-ttl"
            )
            return problem if record.ttl_s is None else ""
        if self._staged.findings.has_rounded_leases:
            return f"has a lease ID that looks rounded, as by jq; {_LEASE_ADVICE}"
        lease = record.lease
        if lease < 0 or (await self._client.time_to_live(lease)).ttl_s < 0:
            return f"has lease {lease:x}, which does not exist; {_LEASE_ADVICE}"
        return ""

    async def _check_size(self, record: Record) -> None:
        if not await fits(self._client, [record.key], len(record.value), guarded=False):
            problem = (
                f"has {len(record.key) + len(record.value):,} bytes, which is too "
                "large for the server; raise its --max-request-bytes"
            )
            raise self._staged.error(record, problem)

    async def _check_batch(self, batch: list[Record], attaches: bool) -> None:
        try:
            await check_access(self._client, (record.key for record in batch))
            if attaches:
                await check_leases(self._client, ((r.key, r.lease) for r in batch))
            await self.objections.check(await self._find_writes(batch))
        except ApiError as error:
            if error != errors.PERMISSION_DENIED:
                raise
            if len(batch) == 1:
                access = (
                    "write" if self._existing is Existing.OVERWRITE else "readwrite"
                )
                problem = f"needs {access} permission, which this user lacks"
                raise self._staged.error(batch[0], problem) from error
            for record in batch:
                await self._check_batch([record], attaches)

    async def _find_writes(self, batch: list[Record]) -> list[ProposedWrite]:
        if self._existing is not Existing.OVERWRITE:
            absent, _ = await self._find_absent(batch)
            return [ProposedWrite(record.key, record.value) for record in absent]
        try:
            present = await self._read(batch)
        except ApiError as error:
            # Overwriting must also work where reading does not.
            if error != errors.PERMISSION_DENIED:
                raise
            present = {}
        leased = {key for key, pair in present.items() if pair.lease}
        self.permanent_count += sum(r.key in leased and not r.lease for r in batch)
        old = {key: pair.value for key, pair in present.items()}
        return [
            ProposedWrite(each.key, each.value, old.get(each.key)) for each in batch
        ]

    async def _read(self, batch: list[Record]) -> dict[bytes, KeyValue]:
        found = await self._client.txn([], [Get(record.key) for record in batch])
        present = {}
        for result in found.results:
            assert isinstance(result, RangeResult)
            present.update({pair.key: pair for pair in result.kvs})
        return present

    async def _write_batch(self, batch: list[Record]) -> None:
        if self._existing is Existing.OVERWRITE:
            await self._put(batch, guarded=False)
            self.counts.written += len(batch)
            return
        absent, unchanged = batch, 0
        if self._needs_leases(batch):  # Renew no lease for keys that are not written.
            absent, unchanged = await self._find_absent(batch)
        while absent and not await self._put(absent, guarded=True):
            absent, unchanged = await self._find_absent(batch)
        self.counts.written += len(absent)
        self.counts.unchanged += unchanged
        self.counts.skipped += len(batch) - len(absent) - unchanged

    async def _put(self, batch: list[Record], *, guarded: bool) -> bool:
        """Put the keys; return False if the guard finds that one of them exists."""
        if not self._needs_leases(batch):
            return await self._send(batch, guarded)
        attempts = 0
        while True:
            attempts += 1
            try:
                leased = await with_new_leases(self._client, batch, self._lease_digest)
                return await self._send(leased, guarded)
            except ApiError as error:
                if error != errors.LEASE_NOT_FOUND or attempts == _GRANTS_MAX:
                    raise

    def _needs_leases(self, batch: list[Record]) -> bool:
        return self._leases is Leases.NEW and any(record.lease for record in batch)

    async def _send(self, batch: list[Record], guarded: bool) -> bool:
        guards = [Compare.version(record.key, "=", 0) for record in batch if guarded]
        puts = [Put(record.key, record.value, record.lease) for record in batch]
        try:
            return (await self._client.txn(guards, puts)).succeeded
        except ApiError as error:
            if len(batch) > 1 or not is_too_large(error):
                raise
        _, key, value, lease, _ = batch[0]
        if guarded and await self._client.count(key):
            return False
        await self._client.put(key, value, lease=lease)
        return True

    async def _find_absent(self, batch: list[Record]) -> tuple[list[Record], int]:
        """Return the records whose keys do not exist, and the number of equal ones."""
        present = await self._read(batch)
        absent, unchanged = [], 0
        for record in batch:
            if record.key not in present:
                absent.append(record)
            elif self._is_equal(present[record.key], record):
                unchanged += 1
            elif self._existing is Existing.FAIL:
                problem = (
                    "already exists with another value or lease; use "
                    "--existing=overwrite or --existing=skip"
                )
                raise self._staged.error(record, problem)
        return absent, unchanged

    def _is_equal(self, pair: KeyValue, record: Record) -> bool:
        if self._leases is Leases.NEW and record.lease:
            # Any lease will do, so that an import into its source changes nothing.
            return pair.value == record.value and pair.lease != 0
        return (pair.value, pair.lease) == (record.value, record.lease)

    async def _for_each_batch(
        self, phase: str, handle: Callable[[list[Record]], Awaitable[None]]
    ) -> None:
        await self._batches.for_each(
            self._staged.records(), handle, lambda done: self.progress(phase, done)
        )


def _size(record: Record) -> int:
    return 2 * len(record.key) + len(record.value)  # The guard repeats the key.
