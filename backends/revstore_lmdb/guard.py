"""Checks the parts of the data file that row checksums do not cover.

These are the meta pages, the list of databases and the free list. LMDB trusts them:
damage there would hide whole keyspaces, or let a write overwrite pages that are in use.
"""

from __future__ import annotations

import mmap
import os
from array import array
from contextlib import closing, suppress
from pathlib import Path
from types import FrameType

from lmdb import CorruptedError

from revstore.errors import CorruptionError
from revstore.interfaces.plugin_tools import ADVICE, Fault, catch_faults, damaged
from revstore_lmdb.directory import DATA_FILE
from revstore_lmdb.padding import padding_of
from revstore_lmdb.page_map import PageMap
from revstore_lmdb.pages import (
    IS_SUPPORTED,
    META_BYTES,
    META_PAGES,
    NO_PAGE,
    Meta,
    PageError,
    PageFile,
    Tree,
    decode_tree,
)

SUSPECT_FILE = "suspect"
"""Exists if LMDB crashed or copied a damaged page; the next open verifies every page."""

_SOURCES = os.path.dirname(__file__)


class Guard:
    """Validates a store before it is opened, and notices changes behind its back."""

    def __init__(self, directory: Path, engine: str) -> None:
        """Raises: CorruptionError, OSError. Nothing is changed if the file is damaged."""
        self.path = directory / DATA_FILE
        self.size_bytes = 0
        self._page_bytes = 0
        self._handle = -1
        self._metas = b""
        self._marker = directory / SUSPECT_FILE
        self._was_suspect = self._marker.exists()
        catch_faults(_explain)
        if IS_SUPPORTED and self.path.exists() and self.path.stat().st_size:
            self._validate(engine)
        self._marker.unlink(missing_ok=True)

    def _validate(self, engine: str) -> None:
        try:
            with PageFile(self.path, engine) as file:
                check_metas(file)
                check_commit(file, file.metas[0])
        except PageError as exc:
            raise damaged(self.path, f"is damaged: {exc}") from exc
        if self._was_suspect or _replaced_damaged_page(self.path, engine, file):
            self._verify()

    def _verify(self) -> None:
        from revstore_lmdb.verify import page_problems

        if problems := page_problems(self.path.parent):
            raise damaged(self.path, f"is damaged: {problems[0]}")

    def find_damage(self) -> CorruptionError | None:
        """Verify every page. No write may be running."""
        try:
            self._verify()
        except CorruptionError as damage:
            return damage
        except OSError:
            pass  # Nothing is proved.
        return None

    def attach(self, page_bytes: int) -> None:
        """Start watching the file that is now at ``path``. Raises: OSError."""
        handle = os.open(self.path, os.O_RDONLY | os.O_CLOEXEC)
        self.close()
        self._handle, self._page_bytes = handle, page_bytes
        self.remember()

    def remember(self) -> None:
        """Record the file's state after a commit. Raises: OSError."""
        self.size_bytes, self._metas = (
            os.fstat(self._handle).st_size,
            self._read_metas(),
        )

    def check(self) -> None:
        """Raise CorruptionError if the file has changed since ``remember``."""
        try:
            status, metas = os.fstat(self._handle), self._read_metas()
        except OSError as exc:
            raise damaged(self.path, f"cannot be read: {exc}") from exc
        if not status.st_nlink:
            raise damaged(self.path, "was deleted or replaced while it was open")
        if status.st_size < self.size_bytes or metas != self._metas:
            raise damaged(self.path, "was overwritten or cut short while it was open")

    def _read_metas(self) -> bytes:
        data = os.pread(self._handle, self._page_bytes + META_BYTES, 0)
        return data[:META_BYTES] + data[-META_BYTES:]

    def close(self) -> None:
        """Stop watching the file. Idempotent."""
        handle, self._handle = self._handle, -1
        if handle >= 0:
            os.close(handle)

    def mark_suspect(self) -> bool:
        """Make the next open verify every page; return False if that failed."""
        with suppress(OSError):
            self._marker.touch(0o600)
            return True
        return False

    def on_fault(self, signal_name: str) -> Fault:
        """Mark the store as suspect, and describe the crash."""
        restart_helps = self.mark_suspect() and not self._was_suspect
        problem = f"is probably damaged: LMDB stopped with {signal_name}"
        message = (
            f"{self.path} {problem}. The next start verifies the file; if it is "
            f"damaged, {ADVICE}"
        )
        return Fault(message, restart_helps)


def _replaced_damaged_page(path: Path, engine: str, file: PageFile) -> bool:
    """Repeat the check that follows a commit, which a crash may have prevented."""
    with (
        path.open("rb") as handle,
        mmap.mmap(handle.fileno(), 0, access=mmap.ACCESS_READ) as data,
        closing(PageMap(data, engine, file.page_bytes)) as pages,
    ):
        try:
            pages.check_replaced_pages()
        except CorruptedError:
            return True
    return False


def _explain(frame: FrameType | None, signal_name: str) -> Fault | None:
    """Find the store that the interrupted call into LMDB was working on."""
    while frame is not None and frame.f_code.co_filename.startswith(_SOURCES):
        guard = getattr(frame.f_locals.get("self"), "guard", None)
        if isinstance(guard, Guard):
            return guard.on_fault(signal_name)
        frame = frame.f_back
    return None


def check_metas(file: PageFile) -> None:
    """Raise PageError unless the meta pages describe two consecutive commits."""
    if len(file.metas) < META_PAGES:
        raise PageError("a meta page is missing or invalid")
    new, old = file.metas
    is_consecutive = old.transaction + 1 == new.transaction
    if new.transaction and not (is_consecutive and new.transaction % 2 == new.slot):
        raise PageError("the meta pages are not from consecutive commits")


def check_commit(file: PageFile, meta: Meta) -> None:
    """Raise PageError unless a commit's roots are valid and its pages add up."""
    named = {name: decode_tree(record) for name, record in file.all_rows(meta.main)}
    padding = padding_of(named)
    kinds = (padding + b"l:", padding + b"r:")
    keyspaces = sorted({name[len(kinds[0]) :] for name in named})
    if list(named) != [kind + keyspace for kind in kinds for keyspace in keyspaces]:
        raise PageError("a database has lost its name")
    free = _free_pages(file, meta)
    trees = [meta.free, meta.main, *named.values()]
    used = sum(t.branch_pages + t.leaf_pages + t.overflow_pages for t in trees)
    # A page that is neither used nor free only wastes space.
    if META_PAGES + used + len(free) > meta.pages:
        raise PageError(f"{used} used and {len(free)} free pages do not add up")
    # LMDB does not write a page that is freed by the transaction that allocated it.
    stored = file.size_bytes // file.page_bytes
    if not all(page in free for page in range(stored, meta.pages)):
        raise PageError(f"the file is cut short at {file.size_bytes} bytes")
    roots = [tree.root for tree in trees if tree.root != NO_PAGE]
    if len(set(roots) - free) < len(roots) or any(tree.flags for tree in trees[1:]):
        raise PageError("a database has an invalid root or flags")
    for tree in trees:
        _check_root(file, tree)


def _free_pages(file: PageFile, meta: Meta) -> set[int]:
    free: set[int] = set()
    for _, value in file.all_rows(meta.free):
        numbers = array("Q", value[: len(value) // 8 * 8])
        pages = numbers[1 : 1 + numbers[0]] if numbers else numbers
        expected = len(free) + (numbers[0] if numbers else 1)
        free.update(pages)
        if len(free) != expected or list(pages) != sorted(pages, reverse=True):
            raise PageError("the free list is invalid")
    if free and not META_PAGES <= min(free) <= max(free) < meta.pages:
        raise PageError("the free list has a page outside the file")
    return free


def _check_root(file: PageFile, tree: Tree) -> None:
    if tree.root == NO_PAGE:
        is_valid = not (tree.depth or tree.entries)
    else:
        is_leaf, _, nodes, _ = file.page(tree.root)
        is_valid = (
            (tree.depth, tree.entries) == (1, len(nodes)) if is_leaf else tree.depth > 1
        )
    if not is_valid:
        raise PageError(f"the tree at page {tree.root} does not match its record")
