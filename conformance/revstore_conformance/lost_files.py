"""Opens copies of a store in which one file has lost data, as after a failed copy."""

from __future__ import annotations

import gc
import os
import pickle
import shutil
import signal
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from itertools import islice
from multiprocessing import Pipe
from pathlib import Path
from typing import Any, NamedTuple, cast

from revstore.errors import LockedError, StorageError
from revstore_conformance.failures import ClauseError, NotRun, summarize
from revstore_conformance.harness import PluginUnderTest
from revstore_conformance.lifecycle import Closable
from revstore_conformance.meters import settle, show_progress

OpenAt = Callable[[Path], Closable]
FindLoss = Callable[[Any], str]
"""Says what an open store lacks, or returns "". It must be picklable."""

PAGE_BYTES = 4096
COPY_ATTEMPTS = 20
_IMAGES = "images.pickle"


class _Image(NamedTuple):
    """A store's files at one moment."""

    when: str
    directory: Path
    find_loss: FindLoss
    lengths: dict[str, set[int]]


class _Damage(NamedTuple):
    text: str
    content: bytes | None
    """None for a deletion."""


class LostFiles:
    """Takes images of the store in ``directory``, for a child process to damage."""

    def __init__(self, harness: PluginUnderTest) -> None:
        harness.require_files()
        self.directory = harness.new_directory()
        self._harness = harness
        self._images: list[_Image] = []
        self._lengths: dict[str, set[int]] = {}

    def note_lengths(self) -> None:
        """Call this between writes. A cut at such a length leaves no torn record."""
        with suppress(FileNotFoundError):
            for path, (size, _) in _listing(self.directory).items():
                self._lengths.setdefault(path.name, set()).add(size)

    def take_image(self, when: str, find_loss: FindLoss) -> None:
        copy = copy_as_killed(self._harness, self.directory)
        self._images.append(_Image(when, copy, find_loss, self._lengths))

    def sweep(self, child: Callable[..., None]) -> None:
        """Run ``child``, which must call ``open_damaged_images``."""
        root = self._harness.new_directory()
        (root / _IMAGES).write_bytes(pickle.dumps(self._images))
        self._harness.run_child((child,), root)


def open_damaged_images(harness: PluginUnderTest, root: Path, open_at: OpenAt) -> None:
    """In the child process, damage each file of each image in each way."""

    def is_refused(image: _Image, name: Path, damage: _Damage) -> bool:
        show_progress(root)
        copy = copy_as_killed(harness, image.directory)
        _replace(copy / name, damage.content)
        # A refused open may have destroyed the evidence, so try again.
        for attempt in ("first", "second"):
            if problem := opener.try_open(copy, image.find_loss):
                found = f"{name} was {damage.text}; the {attempt} open {problem}"
                raise ClauseError(f"{image.when}, {found}", "an error, or all the data")
            if problem is not None:
                break
        shutil.rmtree(copy)
        return problem is None

    with closing(_Opener(open_at, harness.child_timeout_s)) as opener:
        for image in pickle.loads((root / _IMAGES).read_bytes()):
            intact = copy_as_killed(harness, image.directory)
            if (problem := opener.try_open(intact, image.find_loss)) != "":
                found = f"opening an undamaged copy {problem or 'failed'}"
                raise ClauseError(f"{image.when}, {found}")
            for path in sorted(image.directory.rglob("*")):
                name = path.relative_to(image.directory)
                is_needed = is_refused(image, name, _Damage("deleted", None))
                # Engines have many files that they can do without, such as debug logs.
                if harness.subject.quick:
                    count: int | None = 2 if is_needed else 0
                else:
                    count = None if is_needed else 3
                damages = _damages(path, image.lengths.get(path.name, set()))
                for damage in islice(damages, count):
                    is_refused(image, name, damage)


def _damages(path: Path, lengths: set[int]) -> Iterator[_Damage]:
    """Yield shortened and zeroed forms of a file, the most common ones first."""
    content = path.read_bytes() if path.is_file() else b""
    if not (used := len(content.rstrip(b"\0"))):
        return
    earlier = sorted(length for length in lengths if length < used)[-2:]
    middle = used // 2 // PAGE_BYTES * PAGE_BYTES
    last_page = (used - 1) // PAGE_BYTES * PAGE_BYTES

    def cut(size: int) -> _Damage:
        return _Damage(f"cut from {len(content)} to {size} bytes", content[:size])

    def zero(start: int, end: int) -> _Damage:
        zeroed = content[:start] + bytes(end - start) + content[end:]
        return _Damage(f"zeroed from byte {start} to {end}", zeroed)

    damages = [cut(0), cut(used // 2), zero(0, used)]
    damages += map(cut, (1, middle, last_page, used - 1, *earlier))
    damages += (zero(start, used) for start in (middle, last_page, *earlier))
    damages += (zero(start, min(start + PAGE_BYTES, used)) for start in (0, middle))
    yield from dict.fromkeys(damages)


class _Opener:
    """Opens stores in a forked process, because damage may make an engine abort."""

    def __init__(self, open_at: OpenAt, timeout_s: int) -> None:
        self._open_at = open_at
        self._timeout_s = timeout_s
        gc.freeze()  # Makes the collection before each open cheap.
        self._start()

    def try_open(self, directory: Path, find_loss: FindLoss) -> str | None:
        """Return what is wrong, "" for a whole store, or None for a refused one."""
        self._pipe.send((directory, find_loss))
        try:
            return cast(str | None, self._pipe.recv())
        except (EOFError, ConnectionError):
            self.close()
            self._start()
            return None

    def close(self) -> None:
        self._pipe.close()
        os.waitpid(self._pid, 0)

    def _start(self) -> None:
        self._pipe, theirs = Pipe()
        self._pid = os.fork()
        if self._pid == 0:
            try:
                self._pipe.close()
                # The messages of expected failures would bury the report.
                os.dup2(nowhere := os.open(os.devnull, os.O_WRONLY), 1)
                os.dup2(nowhere, 2)
                signal.alarm(self._timeout_s)
                while True:
                    theirs.send(self._open(*theirs.recv()))
            finally:
                os._exit(0)
        theirs.close()

    def _open(self, directory: Path, find_loss: FindLoss) -> str | None:
        gc.collect()
        try:
            plugin = self._open_at(directory)
        except LockedError:
            return "found the directory still locked"
        except Exception:  # revstore translates any error that a factory raises.
            return None
        try:
            loss = find_loss(plugin)
        except StorageError:
            return None
        except Exception as exc:
            return f"succeeded, and a read raised {summarize(exc)}"
        finally:
            with suppress(Exception):
                plugin.close()
        return loss and f"succeeded, with {loss}"


def copy_as_killed(harness: PluginUnderTest, directory: Path) -> Path:
    """Copy a store's files at one instant, which is what a kill would leave."""
    for _ in range(COPY_ATTEMPTS):
        copy = harness.new_directory()
        with suppress(FileNotFoundError, shutil.Error):
            before = _listing(directory)
            shutil.copytree(directory, copy, dirs_exist_ok=True)
            if _listing(directory) == before:
                return copy
        settle()
    raise NotRun("the files of an idle store keep changing, so they cannot be copied")


def damaged_opener(
    harness: PluginUnderTest, directory: Path, open_at: OpenAt
) -> Callable[[], None]:
    """Return a call that tries to open a copy whose largest file is overwritten."""
    copy = copy_as_killed(harness, directory)
    files = _listing(copy)
    for path in sorted(files, key=files.__getitem__)[-1:]:
        path.write_bytes(b"?" * path.stat().st_size)

    def try_open() -> None:
        with suppress(Exception):
            open_at(copy).close()

    return try_open


def _listing(directory: Path) -> dict[Path, tuple[int, int]]:
    statuses = {path: path.stat() for path in directory.rglob("*") if path.is_file()}
    return {path: (s.st_size, s.st_mtime_ns) for path, s in statuses.items()}


def _replace(path: Path, content: bytes | None) -> None:
    if content is not None:
        path.write_bytes(content)
    elif path.is_dir():
        shutil.rmtree(path)
    else:
        path.unlink()
