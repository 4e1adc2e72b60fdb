"""Workloads whose prefixes differ, or whose writes differ from their reads."""

from collections import Counter, defaultdict
from contextlib import suppress
from statistics import fmean

import pytest

from revstore.errors import UsageError
from revstore_bench.operations import Generator, overwrites
from revstore_bench.results import Comparison
from revstore_bench.setting import describe_data
from revstore_bench.workload import PREFIX_FIELDS, parse_workload, to_toml

SHOP = """
leases = 5

[[prefixes]]
title = "catalogue"
keys = 300
value_bytes = "8KB"
rows = 10
mix = { get = 50, range = 10 }

[[prefixes]]
keys = 900
value_bytes = 100
leased = 1
key_order = "time"
batches = { delete = 10 }
mix = { insert = 30, delete = 3, renew = 7 }
"""
COUNTERS = """
keys = 1000
value_bytes = 2000
leases = 1
choice = "zipfian"
skew = 0.2
mix = { get = 2, put = 1, update = 1 }

[written]
value-bytes = "10-30"
leased = "100%"
choice = "hotspot"
hot_keys = 0.01
hot_calls = 1
"""


@pytest.mark.parametrize("text", [SHOP, COUNTERS])
def test_round_trip(text):
    """A workload is written as it was read."""
    workload = parse_workload(text)
    assert parse_workload(to_toml(workload)) == workload


def test_each_prefix_has_its_own_keys_and_calls():
    """Calls use live keys of their own prefix, with its sizes, batches and leases."""
    workload = parse_workload(SHOP)
    generator = Generator(workload)
    fill = [put for pairs in generator.fill() for put in generator.write(pairs).puts]
    stored = Counter((key[:1], len(value), lease > 0) for key, value, lease in fill)
    assert stored == {(b"a", 8000, False): 300, (b"b", 100, True): 900}
    live = {key for key, _, _ in fill}
    calls = Counter()
    size = 0
    for operation in generator.take(5000):
        key = operation.key or next(iter(dict(operation.pairs)), b"")
        calls[operation.kind, key[:1], operation.keys] += 1 / 50
        assert all(lease for _, _, lease in operation.puts)
        size += sum(len(key + value) for key, value in operation.pairs) / 5000
        assert set(operation.targets) <= live
        assert operation.kind != "get" or key in live
        assert operation.kind != "range" or operation.end == b"b"
        live.update(dict(operation.pairs))
        live.difference_update(operation.targets)
    wanted = {
        ("get", b"a", 1): 50,
        ("range", b"a", 1): 10,
        ("put", b"b", 1): 30,
        ("delete", b"b", 10): 3,
        ("renew", b"", 1): 7,
    }
    assert calls == pytest.approx(wanted, rel=0.2)
    assert size == pytest.approx(workload.stored_bytes_per_call, rel=0.1)


def test_writes_have_their_own_sizes_keys_and_leases():
    """The initial data and the reads keep theirs."""
    generator = Generator(parse_workload(COUNTERS))
    fill = [put for pairs in generator.fill() for put in generator.write(pairs).puts]
    assert {(len(value), lease) for _, value, lease in fill} == {(2000, 0)}
    operations = generator.take(2000)
    puts = [put for operation in operations for put in operation.puts]
    assert fmean(len(value) for _, value, _ in puts) == pytest.approx(20, abs=1)
    assert {lease for _, _, lease in puts} == {1}
    assert len({key for key, _, _ in puts}) == 10
    assert len({operation.key for operation in operations}) > 500


def test_derived_workloads_keep_the_prefixes():
    """Ageing writes every key alike, and another size keeps the shares."""
    workload = parse_workload(SHOP)
    written = defaultdict(list)
    for operation in Generator(overwrites(workload)).take(200):
        for key, value in operation.pairs:
            written[len(value)].append(key)
    assert [len(set(written[size])) for size in (8000, 100)] == [300, 900]
    assert len(written[100]) / len(written[8000]) == pytest.approx(3, rel=0.4)
    larger = workload.resized(10 * workload.size_bytes + 1000)
    assert [prefix.keys for prefix in larger.prefixes] == [3000, 9000]
    gets = Generator(workload.with_mix({"get": 1})).take(100)
    assert {(get.kind, get.key[:1]) for get in gets} == {("get", b"a"), ("get", b"b")}
    described = describe_data(Comparison("", "", workload=to_toml(workload)))
    assert "300 keys of 32 B, values of 8,000 B; " in described


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (f"keys = 5\n{SHOP}", "move keys into each"),
        (f"{SHOP}clients = 5", "prefix 2: move clients above"),
        (f"{SHOP}missed = 1", "prefix 2: .* did you mean 'misses'"),
        (SHOP.replace("leases = 5", ""), "prefix 2: .* leases = N"),
        (SHOP.replace("delete = 10", "delete = 101"), "must not exceed 100"),
        (SHOP.replace("delete = 10", "get = 2"), "unknown operation in batches"),
        ("prefixes = []", "give 1 to 16 tables"),
        ("[prefixes]\nmix.get = 1", "array"),
        (f"{COUNTERS}keys = 5", "unknown field of written 'keys'"),
        (f"{COUNTERS}skew = 2", "skew requires"),
        (COUNTERS.replace("leases = 1", ""), "leases = N"),
        (COUNTERS.replace('"10-30"', '"1GB"'), "value_bytes .* above"),
    ],
)
def test_mistakes_are_named(text, message):
    """The error says which prefix, and what to change."""
    with pytest.raises(UsageError, match=message):
        parse_workload(text)


@pytest.mark.parametrize("table", ["[[prefixes]]", "[written]", "[batches]"])
def test_any_value_is_refused_or_runs(table):
    """No field of these tables takes a value with which the generator fails."""
    mix = "mix = { get = 1, put = 1 }"
    start = f"{table}\n{mix}" if "prefixes" in table else f"{mix}\n{table}"
    for name in [*PREFIX_FIELDS[:-1], "put", "prefixes"]:
        for value in f"nan 'inf' -1 0 1.5 true {2**62} '9PiB' [] [{{}}] {{}}".split():
            with suppress(UsageError):
                Generator(parse_workload(f"{start}\n{name} = {value}")).take(5)
