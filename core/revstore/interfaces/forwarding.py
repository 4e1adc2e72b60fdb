"""Base classes for wrappers that count or trace the calls of a backend or a log.

They forward every method of their contract to ``inner``, the optional ones too. The
methods are taken from the contract itself, so one that a later release adds is not lost.

A subclass overrides ``around`` to see all calls, or else single methods. Some optional
methods are shortcuts, which would take data past such an override. They then give way
to the contract's default, unless the subclass overrides them as well:

    an override of        also sees the calls of
    --------------------  ------------------------------------------------
    ``get``               ``get_many``
    ``scan``              ``scan_values`` and ``get_neighbors``
    ``count_some``        ``count``
    any read              what the store would read from lent rows or trees
    ``write``             ``write_sorted``
    ``append``            ``append_here``

``scan_keys`` and the counts return no values, so they are still forwarded beside an
override of ``scan``.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import wraps
from types import FunctionType
from typing import TYPE_CHECKING, Any, ClassVar, TypeVar

from revstore.interfaces.backend import Backend, Snapshot
from revstore.interfaces.wal import Wal

__all__ = ["ForwardingBackend", "ForwardingSnapshot", "ForwardingWal"]

T = TypeVar("T")

_READS = (
    "get",
    "get_many",
    "get_neighbors",
    "scan",
    "scan_values",
    "scan_keys",
    "count",
    "count_some",
)


def _get_each(view: Snapshot, keyspace: str, keys: Sequence[bytes]) -> list[Any]:
    return [view.get(keyspace, key) for key in keys]


_FALLBACKS = {"get_many": _get_each}
"""For the shortcuts that have no default in their contract."""


class _Forwarding:
    _shortcuts: ClassVar[Mapping[str, tuple[str, ...]]]
    """For each shortcut, the methods whose overrides it would bypass."""
    _contract: ClassVar[type]
    _forwarders: ClassVar[dict[str, FunctionType]]

    def __init_subclass__(cls, contract: type | None = None, **options: Any) -> None:
        super().__init_subclass__(**options)
        if contract is not None:
            cls._contract = contract
            cls._forwarders = _make_forwarders(contract)
            for name, forwarder in cls._forwarders.items():
                if name not in vars(cls):
                    setattr(cls, name, forwarder)
        for name in cls._shortcuts.keys() & cls._forwarders.keys():
            is_bypass = not all(map(cls._forwards, cls._shortcuts[name]))
            if is_bypass and cls._forwards(name):
                setattr(cls, name, _FALLBACKS.get(name) or getattr(cls._contract, name))

    @classmethod
    def _forwards(cls, name: str) -> bool:
        return getattr(cls, name) is cls._forwarders[name]

    @classmethod
    def _has_around(cls) -> bool:
        return cls.around is not _Forwarding.around

    def around(self, name: str, call: Callable[..., T], *args: Any, **kwargs: Any) -> T:
        """Make one forwarded call, whose name is like ``Backend.write``.

        It runs on the caller's thread, so on several at once. ``scan``, ``scan_values``
        and ``compact`` do their work only as their result is iterated.
        Raises: same as ``call``.
        """
        return call(*args, **kwargs)


def _make_forwarders(contract: type) -> dict[str, FunctionType]:
    public = {name: getattr(contract, name) for name in dir(contract) if name[0] != "_"}
    return {
        name: _make_forwarder(f"{contract.__name__}.{name}", method)
        for name, method in public.items()
        if isinstance(method, FunctionType)
    }


def _make_forwarder(label: str, method: FunctionType) -> Any:
    name = method.__name__

    @wraps(method, updated=())  # A copy of its attributes would make this abstract.
    def forward(self: Any, *args: Any, **kwargs: Any) -> Any:
        return self.around(label, getattr(self.inner, name), *args, **kwargs)

    return forward


class ForwardingSnapshot(_Forwarding, Snapshot, contract=Snapshot):
    """A read view that forwards to another. Return one from ``snapshot``."""

    _shortcuts: ClassVar[Mapping[str, tuple[str, ...]]] = {
        "get_many": ("get",),
        "get_neighbors": ("scan",),
        "scan_values": ("scan",),
        "count": ("count_some",),
        "lend_rows": _READS,
        "lend_trees": _READS,
    }

    def __init__(self, inner: Snapshot) -> None:
        self.inner = inner
        if not self._has_around():
            # Reads are short, so those that nobody observes should not pass through here.
            for name in filter(self._forwards, self._forwarders):
                setattr(self, name, getattr(inner, name))

    if TYPE_CHECKING:  # Type checkers would take these for abstract.
        get = Snapshot.get
        get_many = Snapshot.get_many
        scan = Snapshot.scan
        close = Snapshot.close


class _ObservedSnapshot(ForwardingSnapshot):
    """A view whose calls go through its backend's ``around``."""

    def __init__(self, inner: Snapshot, around: Callable[..., Any]) -> None:
        super().__init__(inner)
        self._around = around

    def around(self, name: str, call: Callable[..., T], *args: Any, **kwargs: Any) -> T:
        result: T = self._around(name, call, *args, **kwargs)
        return result


class ForwardingBackend(_Forwarding, Backend, contract=Backend):
    """A backend that forwards to another. ``around`` sees its views' calls too."""

    _shortcuts: ClassVar[Mapping[str, tuple[str, ...]]] = {"write_sorted": ("write",)}

    def __init__(self, inner: Backend) -> None:
        self.inner = inner
        self.capabilities = inner.capabilities

    def snapshot(self) -> Snapshot:
        """Return the inner backend's own view, unless ``around`` is overridden.

        Raises: same as ``Backend.snapshot``.
        """
        view = self.around("Backend.snapshot", self.inner.snapshot)
        return _ObservedSnapshot(view, self.around) if self._has_around() else view

    if TYPE_CHECKING:
        write = Backend.write
        sync = Backend.sync
        stats = Backend.stats
        compact = Backend.compact
        verify = Backend.verify
        close = Backend.close


class ForwardingWal(_Forwarding, Wal, contract=Wal):
    """A write-ahead log that forwards to another."""

    _shortcuts: ClassVar[Mapping[str, tuple[str, ...]]] = {"append_here": ("append",)}

    def __init__(self, inner: Wal) -> None:
        self.inner = inner
        self.capabilities = inner.capabilities

    if TYPE_CHECKING:
        recovery = Wal.recovery
        append = Wal.append
        sync = Wal.sync
        save_snapshot = Wal.save_snapshot
        purge_to = Wal.purge_to
        first_index = Wal.first_index
        last_index = Wal.last_index
        term = Wal.term
        read = Wal.read
        close = Wal.close
