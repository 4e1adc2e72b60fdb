"""The forwarding base classes lose no method, and no read gets past an override."""

from __future__ import annotations

import inspect
import re
from collections import Counter
from unittest.mock import create_autospec, sentinel

import msgspec
import pytest

import revstore
from revstore.interfaces.backend import Backend, Durability, Snapshot
from revstore.interfaces.forwarding import (
    ForwardingBackend,
    ForwardingSnapshot,
    ForwardingWal,
    _Forwarding,
)
from revstore.interfaces.wal import Wal
from revstore.plugin import PluginManager
from tests.support.manual import section

WRAPPERS = {
    Snapshot: ForwardingSnapshot,
    Backend: ForwardingBackend,
    Wal: ForwardingWal,
}
METHODS = [
    pytest.param(contract, name, id=f"{contract.__name__}.{name}")
    for contract in WRAPPERS
    for name in dir(contract)
    if not name.startswith("_")
]


def make_inner(contract):
    inner = create_autospec(contract, instance=True)
    for name in inspect.get_annotations(contract):
        setattr(inner, name, getattr(sentinel, name))
    return inner


def arguments(contract, name):
    _, *parameters = inspect.signature(getattr(contract, name)).parameters
    return {each: getattr(sentinel, each) for each in parameters}


@pytest.mark.parametrize("has_around", [False, True])
@pytest.mark.parametrize(("contract", "name"), METHODS)
def test_every_method_is_forwarded(contract, name, has_around):
    """Each public method of a contract reaches the inner one, through ``around``."""
    seen = []

    class Tracing(WRAPPERS[contract]):
        def around(self, name, call, *args, **kwargs):
            seen.append(name)
            return call(*args, **kwargs)

    inner = make_inner(contract)
    wrapper = (Tracing if has_around else WRAPPERS[contract])(inner)
    result = getattr(wrapper, name)(**arguments(contract, name))
    getattr(inner, name).assert_called_once_with(**arguments(contract, name))
    if has_around and name == "snapshot":
        result = result.inner
    assert result is getattr(inner, name).return_value
    assert seen == [f"{contract.__name__}.{name}"] * has_around
    # The store asks the class whether it has an optional method.
    assert getattr(type(wrapper), name) is not getattr(contract, name)


@pytest.mark.parametrize("contract", WRAPPERS)
def test_every_attribute_is_copied(contract):
    """The attributes that a contract declares are the inner object's."""
    wrapper = WRAPPERS[contract](make_inner(contract))
    for name in inspect.get_annotations(contract):
        assert getattr(wrapper, name) is getattr(sentinel, name)


def test_a_method_that_is_added_later_is_forwarded():
    """Nobody has to remember the wrappers when a contract grows."""

    class Later(Wal):
        def prefetch(self):
            return "default"

    class Wrapper(_Forwarding, Later, contract=Later):
        _shortcuts = ForwardingWal._shortcuts

    wrapper = Wrapper()
    wrapper.inner = create_autospec(Later, instance=True)
    assert wrapper.prefetch() is wrapper.inner.prefetch.return_value


def test_every_read_is_known_to_the_table_of_shortcuts():
    """A new read of the contract must say which overrides it would bypass."""
    shortcuts = ForwardingSnapshot._shortcuts
    reads = {name for name in dir(Snapshot) if not name.startswith("_")}
    assert reads - {"allow_cutoff", "close"} <= {*shortcuts, *shortcuts["lend_rows"]}


def test_reads_that_are_not_overridden_have_no_frame_of_the_wrapper():
    """They are the inner view's own methods, even beside an override."""

    class Scans(ForwardingSnapshot):
        def scan(self, *args, **kwargs):
            return super().scan(*args, **kwargs)

    inner = make_inner(Snapshot)
    view = Scans(inner)
    for name in ("get", "get_many", "scan_keys", "count", "count_some"):
        assert getattr(view, name) is getattr(inner, name)


def test_overridden_writes_see_their_shortcuts():
    """``write`` sees sorted rows, and ``append`` sees an append on this thread."""
    seen = []

    class Writes(ForwardingBackend):
        def write(self, batch, durability):
            seen.append("write")

    class Appends(ForwardingWal):
        def append(self, hard_state, entries, on_durable=None):
            seen.append("append")

    Writes(make_inner(Backend)).write_sorted([], Durability.SYNC)
    Appends(make_inner(Wal)).append_here(None, [])
    assert seen == ["write", "append"]


@pytest.mark.slow
def test_a_store_reads_no_value_past_get_and_scan(tmp_path):
    """Values that are changed on their way to LMDB come back through two overrides."""
    reads = Counter()

    class Reversing(ForwardingSnapshot):
        def get(self, keyspace, key):
            reads["get"] += 1
            value = super().get(keyspace, key)
            return value and value[::-1]

        def scan(self, *args, **kwargs):
            reads["scan"] += 1
            for pairs in super().scan(*args, **kwargs):
                yield [(key, value[::-1]) for key, value in pairs]

    class Reversed(ForwardingBackend):
        def write(self, batch, durability):
            for changes in batch.keyspaces.values():
                changes.puts = [(key, value[::-1]) for key, value in changes.puts]
            super().write(batch, durability)

        def snapshot(self):
            return Reversing(super().snapshot())

    plugins = PluginManager()
    lmdb = plugins.find("backend", "lmdb")
    plugins.register(
        msgspec.structs.replace(
            lmdb,
            name="reversed",
            api_version=2,
            factory=lambda *args: Reversed(lmdb.factory(*args)),
        )
    )
    with revstore.open(tmp_path, backend="reversed", plugins=plugins) as store:
        for number in range(20):
            store.put(f"k{number % 10}", f"v{number}")
    with revstore.open(tmp_path, backend="reversed", plugins=plugins) as store:
        reads.clear()
        assert store.get("k3").value == b"v13"
        assert store.get("k3", revision=6).value == b"v3"
        assert [pair.value for pair in store.range(prefix="k")][:2] == [b"v10", b"v11"]
        assert set(reads) == {"get", "scan"}


def test_the_manuals_example():
    """The example counts a read."""
    text = section("reference/plugin-api.md", "Wrappers")
    (example,) = re.findall(r"```python\n(.*?)```", text, re.DOTALL)
    exec(example, {})
