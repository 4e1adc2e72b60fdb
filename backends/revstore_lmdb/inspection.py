"""Reads a store without LMDB and without changing it, and continues after damage."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from revstore.errors import CorruptionError, StorageError
from revstore.interfaces.backend import Pair
from revstore.interfaces.inspection import BackendInspection, Gap
from revstore_lmdb.declarations import LmdbOptions
from revstore_lmdb.directory import DATA_FILE, read_format
from revstore_lmdb.guard import check_commit, check_metas
from revstore_lmdb.long_keys import (
    DIRECT_BYTES_MAX,
    EMPTY_KEY_ROW,
    ID_BYTES,
    MARKER_BYTES,
)
from revstore_lmdb.padding import database_names, pad, padding_of, unpad_rows
from revstore_lmdb.pages import (
    IS_SUPPORTED,
    Meta,
    PageError,
    PageFile,
    Tree,
    decode_tree,
)
from revstore_lmdb.verify import page_problems


class LmdbInspection(BackendInspection):
    """The newest commit whose list of databases can be read."""

    def __init__(self, directory: Path, options: LmdbOptions) -> None:
        if not IS_SUPPORTED:
            raise StorageError("LMDB's files can only be checked on a 64-bit system")
        self._path = directory / DATA_FILE
        self._problems: list[str] = []
        self._trees: dict[bytes, Tree] = {}
        self._padding = b""
        self._file: PageFile | None = None
        engine: str = options.engine
        try:
            if stored := read_format(directory):
                engine = stored.engine
        except CorruptionError as exc:
            self._problems.append(str(exc))
        try:
            self._file = file = PageFile(self._path, engine)
        except FileNotFoundError:
            self._problems.append(f"{self._path} is missing")
            return
        except OSError as exc:
            raise StorageError(f"{self._path} cannot be opened: {exc}") from exc
        try:
            check_metas(file)
            check_commit(file, file.metas[0])
        except PageError as exc:
            self._problems.append(f"{self._path}: {exc}")
        for meta in reversed(file.metas):
            self._read_trees(file, meta)

    def _read_trees(self, file: PageFile, meta: Meta) -> None:
        trees = {}
        for part in file.rows(meta.main):
            for name, record in () if isinstance(part, Gap) else part:
                with suppress(PageError):
                    # LMDB 1.0 stores a name with its terminator.
                    trees[name.removesuffix(b"\0")] = decode_tree(record)
        if len(trees) >= len(self._trees):
            self._trees = trees
            self._padding = padding_of(trees)

    def problems(self) -> list[str]:
        """See ``BackendInspection.problems``."""
        found: list[str] = []
        if self._file is not None:
            try:
                found = page_problems(self._path.parent)
            except OSError as exc:
                found = [str(exc)]
        return self._problems + [f"{self._path}: {problem}" for problem in found]

    def rows(self, keyspace: str, lo: bytes = b"") -> Iterator[list[Pair] | Gap]:
        """See ``BackendInspection.rows``."""
        for part in self._stored_rows(keyspace, pad(self._padding, lo)):
            yield part if isinstance(part, Gap) else unpad_rows(self._padding, part)

    def _stored_rows(self, keyspace: str, lo: bytes) -> Iterator[list[Pair] | Gap]:
        tree, layers = map(self._trees.get, database_names(self._padding, keyspace))
        if self._file is None or tree is None:
            return
        if not lo:
            for row in self._layer(layers, bytes(ID_BYTES)):
                if not isinstance(row, Gap) and row[0] == EMPTY_KEY_ROW:
                    yield [(b"", row[1])]
        for part in self._file.rows(tree, lo[:DIRECT_BYTES_MAX]):
            if isinstance(part, Gap) or all(len(k) != MARKER_BYTES for k, _ in part):
                yield part
                continue
            for key, value in part:
                if len(key) == MARKER_BYTES:
                    yield from self._long_keys(layers, key[:-1], value)
                else:
                    yield [(key, value)]

    def _long_keys(
        self, layers: Tree | None, start: bytes, layer: bytes
    ) -> Iterator[list[Pair] | Gap]:
        """Yield the rows behind a marker; see ``long_keys``."""
        path = bytearray(start)
        stack = [(self._layer(layers, layer), len(path))]
        entered = {layer}
        while stack:
            rows, path_bytes = stack[-1]
            del path[path_bytes:]
            row = next(rows, None)
            if row is None:
                stack.pop()
            elif isinstance(row, Gap):
                yield row
            elif len(row[0]) != MARKER_BYTES:
                yield [(bytes(path) + row[0][ID_BYTES:], row[1])]
            elif row[1] not in entered:
                entered.add(row[1])
                path += row[0][ID_BYTES:-1]
                stack.append((self._layer(layers, row[1]), len(path)))

    def _layer(self, layers: Tree | None, layer: bytes) -> Iterator[Pair | Gap]:
        if self._file is None or layers is None:
            return
        for part in self._file.rows(layers, layer):
            if isinstance(part, Gap):
                yield part
                continue
            yield from (row for row in part if row[0][:ID_BYTES] == layer)
            if part[-1][0][:ID_BYTES] > layer:
                return

    def close(self) -> None:
        """Close the file."""
        file, self._file = self._file, None
        if file is not None:
            file.close()
