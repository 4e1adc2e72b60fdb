"""The table of mutants, and the decorator that adds one."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from inspect import isfunction
from typing import Any
from unittest import mock

import msgspec

from revstore_sim.world import STALE_CODE_ERRORS

Patch = tuple[Any, str, Any]
"""Owner, attribute name and replacement."""
PatchFactory = Callable[[], Sequence[Patch]]


class Mutant(msgspec.Struct, frozen=True):
    patches: PatchFactory
    profile: str = "standard"
    """The profile that must detect it."""
    seeds: tuple[int, ...] = ()
    """Seeds known to detect it, which are tried first."""

    @contextmanager
    def applied(self, on_stale: Callable[[Exception], None]) -> Iterator[None]:
        """Apply the patches. ``on_stale`` gets the ``STALE_CODE_ERRORS`` they raise.

        The code under test may drop such an error, or turn it into one of its own.
        """
        with ExitStack() as stack:
            for owner, name, replacement in self.patches():
                is_function = isfunction(replacement)
                new = _watched(replacement, on_stale) if is_function else replacement
                stack.enter_context(mock.patch.object(owner, name, new))
            yield


MUTANTS: dict[str, Mutant] = {}


def mutant(
    profile: str = "standard", seeds: tuple[int, ...] = ()
) -> Callable[[PatchFactory], PatchFactory]:
    """Register a mutant under the decorated function's name, with dashes."""

    def register(patches: PatchFactory) -> PatchFactory:
        MUTANTS[patches.__name__.replace("_", "-")] = Mutant(patches, profile, seeds)
        return patches

    return register


def _watched(
    function: Callable[..., Any], on_stale: Callable[[Exception], None]
) -> Callable[..., Any]:
    def call(*arguments: Any, **options: Any) -> Any:
        try:
            return function(*arguments, **options)
        except STALE_CODE_ERRORS as exc:
            on_stale(exc)
            raise

    return call
