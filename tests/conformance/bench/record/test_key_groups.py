"""Prefixes that behave differently are kept apart, and no others."""

from collections import Counter
from random import Random

import pytest

from revstore_bench.record.observation import Observation
from revstore_bench.record.prefixes import GROUPS_MAX
from revstore_bench.record.summary import summarize
from revstore_bench.spread import mean
from revstore_bench.workload import parse_workload, to_toml
from revstore_member.api.recording.samples import (
    CallSample,
    StoreFacts,
    lineage,
    prefix_levels,
)

KEYS = 1000
"""Of each prefix."""
READ = {"kind": "get", "value_bytes": 8000}
EVENT = {"kind": "insert", "value_bytes": 100, "is_leased": True}


def observe(calls, samples=200):
    """Sample each of the calls, which are a prefix and the fields of its samples."""
    random = Random(0)
    seen = Observation()
    for prefix, fields in calls:
        for _ in range(samples):
            sample = CallSample(**{"weight": 1, "keys": 1, "key_bytes": 20} | fields)
            sample.prefix = prefix_levels(prefix)
            sample.checksum = hash((len(prefix), *prefix, random.randrange(KEYS)))
            seen.samples.append(sample)
    prefixes = {prefix_levels(prefix) for prefix, _ in calls}
    counts = Counter(above for prefix in prefixes for above in lineage(prefix))
    seen.prefix_keys = {prefix: KEYS * count for prefix, count in counts.items()}
    seen.states = [StoreFacts(keys=KEYS * len(prefixes))]
    return seen


def record(calls, **options):
    return parse_workload(to_toml(summarize(observe(calls, **options), names=True)))


@pytest.mark.parametrize(
    ("key", "levels"),
    [
        (b"/registry/pods/web", (b"/registry/", b"pods/")),
        (b"user:42:cart", (b"user:", b"42:")),
        (b"event-0001", (b"event-",)),
        (b"/0123abcd", ()),
        (b"a/" * 100, (b"a/",) * 6),
        (b"a" * 200 + b"/b", ()),
    ],
)
def test_levels_of_a_prefix(key, levels):
    """They end with a separator, and are bounded."""
    assert prefix_levels(key) == levels


@pytest.mark.parametrize(
    "other",
    [{"kind": "put"}, {"kind": "range"}, {"value_bytes": 1000}, {"is_leased": True}],
)
def test_one_difference_is_enough(other):
    """Names appear only on request."""
    calls = [(b"/app/secret/", READ), (b"/app/private/", READ | other)]
    found = record(calls)
    assert {(each.title, each.keys) for each in found.prefixes} == {
        ("/app/secret/", KEYS),
        ("/app/private/", KEYS),
    }
    nameless = to_toml(summarize(observe(calls)))
    assert nameless.count("[[prefixes]]") == 2
    assert "/app" not in nameless


def test_prefixes_that_are_alike_stay_together():
    """However many there are, and wherever they are in the tree."""
    calls = [(b"/shop%d/goods/" % n, READ) for n in range(8)]
    calls += [(b"/shop%d/log/" % n, EVENT) for n in range(8)]
    goods, logs = sorted(record(calls).prefixes, key=lambda each: each.leased)
    assert (goods.mix, goods.keys, goods.value_bytes) == ({"get": 50}, 8 * KEYS, 8000)
    assert (logs.mix, logs.keys, logs.value_bytes) == ({"insert": 50}, 8 * KEYS, 100)
    assert logs.title == "/shop0/log/, /shop1/log/, /shop2/log/ and 5 more"
    assert not record(calls[:8]).prefixes


def test_deletions_join_the_prefix_that_grows():
    """Yesterday's prefix only shrinks, which a replay could not keep up."""
    calls = [
        (b"/goods/", READ),
        (b"/log/monday/", {"kind": "delete"}),
        (b"/log/tuesday/", EVENT),
    ]
    log, goods = record(calls).prefixes
    assert (log.title, log.keys) == ("/log/", 2 * KEYS)
    assert (log.mix.keys(), goods.mix.keys()) == ({"insert", "delete"}, {"get"})


def test_names_stay_text():
    """A name cannot add a line to the file, or control a terminal."""
    found = record([(b'/"\n\x1b\xff/', READ), (b"/log/", EVENT)])
    assert all(prefix.title.isprintable() for prefix in found.prefixes)


@pytest.mark.parametrize("seed", range(12))
def test_any_prefixes_keep_the_totals(seed):
    """The calls by kind, the bytes written and the keys survive every grouping."""
    random = Random(seed)
    calls = []
    for _ in range(random.choice([2, 5, 30])):
        prefix = b"/".join(random.choices([b"a", b"b", b"c"], k=random.randint(0, 3)))
        fields = {
            "kind": random.choice(["get", "range", "put", "insert"]),
            "weight": random.choice([1, 3, 100]),
            "value_bytes": random.choice([0, 100, 3000, 100_000]),
            "is_leased": random.random() < 0.3,
        }
        calls.append((prefix + b"/", fields))
    seen = observe(calls, samples=random.choice([5, 40]))
    found = parse_workload(to_toml(summarize(seen)))
    total = sum(sample.weight for sample in seen.samples)
    for kind, share in found.mix.items():
        weight = sum(sample.weight for sample in seen.of(kind))
        assert share == pytest.approx(100 * weight / total, rel=0.01)
    size = sum(s.weight * (20 + s.value_bytes) for s in seen.of("put", "insert"))
    assert found.stored_bytes_per_call == pytest.approx(size / total, rel=0.11)
    assert found.keys == seen.states[0].keys
    assert len(found.prefixes) <= GROUPS_MAX


def test_writes_stay_apart_without_prefixes():
    """Writes of 100 bytes used to get the size of the values that were read."""
    found = record([(b"", READ), (b"", EVENT)])
    assert (found.value_bytes, found.leased) == (8000, 0)
    assert (mean(found.for_writes.value_bytes), found.for_writes.leased) == (100, 1)
