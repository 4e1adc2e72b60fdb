"""Translates the exceptions of the engine under an ``EngineBackend`` or a ``RecordLog``."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NoReturn, cast

from revstore.common.damage import damaged
from revstore.errors import RevstoreError, StorageError


class EngineGuard:
    """Tracks an engine's process, and translates its exceptions."""

    def __init__(
        self, directory: Path, is_damage: Callable[[Exception], bool], forked: str
    ) -> None:
        """``forked`` is the error message for a call in a forked child."""
        self._directory = directory
        self._is_damage = is_damage
        self._forked = forked
        self.is_forked = False

    def check_process(self) -> None:
        """Reject a forked child, before it waits for a lock that no thread will free."""
        if self.is_forked:
            raise StorageError(self._forked)

    @contextmanager
    def translating(self, problem: str, damage: str = "") -> Iterator[None]:
        """Turn the engine's exceptions into StorageError or CorruptionError.

        Both texts continue a sentence about the directory; ``damage`` is optional.
        """
        try:
            yield
        except BaseException as exc:  # Some drivers' errors are not an Exception.
            self.fail(exc, problem, damage)

    def fail(self, exc: BaseException, problem: str, damage: str = "") -> NoReturn:
        """Raise what ``translating`` would; for paths that cannot afford a ``with``."""
        if isinstance(
            exc, RevstoreError | MemoryError | KeyboardInterrupt | SystemExit
        ):
            raise exc
        cause = f"{type(exc).__name__}: {exc}"
        if self._is_damage(cast(Exception, exc)):
            raise damaged(self._directory, f"{damage or problem}: {cause}") from exc
        raise StorageError(f"{self._directory} {problem}: {cause}") from exc
