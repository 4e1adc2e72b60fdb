"""Workloads and operation generation."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

import pytest
from msgspec.structs import replace

from revstore.errors import UsageError
from revstore.proto.rpc_pb2 import RangeRequest
from revstore_bench.operations import Generator
from revstore_bench.remote import make_request
from revstore_bench.workload import (
    OPERATIONS,
    Workload,
    builtin_workloads,
    find_workload,
    to_toml,
)


@pytest.mark.parametrize("name", builtin_workloads())
def test_operations_are_valid(name: str) -> None:
    """Operations only use existing keys, and a batch never contains a key twice."""
    workload = builtin_workloads()[name]
    workload = replace(workload, keys=min(workload.keys, 2000))
    generator, twin = Generator(workload), Generator(workload)
    live_keys = {key for batch in generator.fill() for key, _ in batch}
    assert len(live_keys) == workload.keys
    list(twin.fill())
    operations = generator.take(500)
    assert operations == twin.take(500)
    for operation in operations:
        written = {key for key, _ in operation.pairs}
        assert len(written) == len(operation.pairs)
        if operation.kind in ("get", "take"):
            assert operation.key in live_keys
        if operation.kind == "update":
            assert written <= live_keys
        live_keys |= written
        if operation.kind == "take":
            live_keys.remove(operation.key)
    ranges = [operation for operation in operations if operation.kind == "range"]
    for operation in ranges[:20]:
        keys_in_range = sum(key >= operation.key for key in live_keys)
        assert keys_in_range >= 0.8 * min(operation.number, len(live_keys))


@pytest.mark.parametrize("key_order", ["random", "time"])
@pytest.mark.parametrize("keys", [100, 2000, 20_000])
def test_ranges_do_not_grow_with_the_store(keys, key_order):
    """A server is asked to count ``range_keys`` keys, or those that are left."""
    workload = Workload(mix={"range": 1}, keys=keys, key_bytes=16, rows=50)
    generator = Generator(replace(workload, range_keys=500, key_order=key_order))
    live_keys = [key for batch in generator.fill() for key, _ in batch]
    for operation in generator.take(20):
        request = RangeRequest.FromString(make_request(operation)[1])
        later = [key for key in live_keys if key >= request.key]
        counted = sum(key < request.range_end for key in later)
        assert counted == pytest.approx(min(500, len(later)), abs=5)


def test_a_workload_follows_another():
    """After another workload's insertions and removals, only live keys are used."""
    queue = builtin_workloads()["queue"]
    first = Generator(queue)
    live_keys = {key for batch in first.fill() for key, _ in batch}
    for operation in first.take(4000):
        live_keys = (live_keys | dict(operation.pairs).keys()) - {operation.key}
    second = Generator(replace(queue, mix={"get": 1, "put": 1}, batch=5))
    second.follow(first)
    for operation in second.take(500):
        assert set(dict(operation.pairs) or [operation.key]) <= live_keys


@pytest.mark.parametrize("value_bytes", [0, 9000, 20_000, 1_200_000])
def test_initial_data_fits_into_requests(value_bytes):
    """However large the values are, no transaction exceeds a server's limit."""
    workload = Workload(mix={"get": 1}, keys=120, value_bytes=value_bytes)
    batches = list(Generator(workload).fill())
    assert sum(map(len, batches)) == 120
    assert max(len(batch) * (32 + value_bytes) for batch in batches) < 1_500_000


def test_toml_round_trip(tmp_path: Path) -> None:
    """Workloads survive a round trip through TOML."""
    for name, workload in builtin_workloads().items():
        path = tmp_path / f"{name}.toml"
        path.write_text(to_toml(workload))
        assert find_workload(str(path)) == workload


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("mix = {gett = 1}", "did you mean 'get'"),
        ("mix = {get = -1}", "weight above 0"),
        ("mix = {renew = 1}", "leases = N"),
        ("mix = {get = 1}\nkeyz = 1", "keyz"),
        ("mix = {put = 1}\nbatch = 1000", "batch must not exceed 100"),
        ("mix = {range = 1}\nrange_keys = 5", "at least rows"),
        ("mix = ", "cannot read"),
        ("mix = {get = nan}", "ordinary numbers"),
        ("mix = {get = 1e308, put = 1e308}", "ordinary numbers"),
        ("mix = {get = 1}\nvalue_bytes = '100GiB'", "value_bytes .* above 10,485,760"),
        ("[mix" + ".a" * 40 + "]", "nested"),
    ],
)
def test_invalid_workload(text: str, message: str, tmp_path: Path) -> None:
    """The error names the invalid field."""
    path = tmp_path / "mine.toml"
    path.write_text(text)
    with pytest.raises(UsageError, match=message):
        find_workload(str(path))


@pytest.mark.parametrize(
    "name", [*Workload.__struct_fields__[1:], *(f"mix.{kind}" for kind in OPERATIONS)]
)
def test_any_value_is_refused_or_runs(name, tmp_path):
    """No field takes a value with which the generator fails."""
    path = tmp_path / "mine.toml"
    others = {"mix.get": "1", "mix.range": "1", "keys": "10"}
    for value in f"nan 'inf' -1 0 1.5 {10**400} {2**62} '1e999' '9PiB' [] {{}}".split():
        fields = others | {name: value}
        path.write_text("".join(f"{key} = {text}\n" for key, text in fields.items()))
        with suppress(UsageError):
            generator = Generator(find_workload(str(path)))
            assert len(generator.take(20)) == 20


@pytest.mark.parametrize(
    ("name", "limit"),
    [
        ("keys", 10_000_000_000),
        ("rows", 100_000_000),
        ("range_keys", 100_000_000),
        ("key_bytes", 64 << 10),
        ("value_bytes", 10 << 20),
        ("clients", 10_000),
        ("watchers", 100_000),
        ("leases", 10_000_000),
    ],
)
def test_the_limits_are_those_of_the_manual(name, limit, tmp_path):
    """The limit itself is accepted."""
    path = tmp_path / "mine.toml"
    path.write_text(f"mix.get = 1\n{name} = {limit}")
    assert getattr(find_workload(str(path)), name) == limit
    path.write_text(f"mix.get = 1\n{name} = {limit + 1}")
    with pytest.raises(UsageError, match=f"{name} .* above {limit:,}"):
        find_workload(str(path))
