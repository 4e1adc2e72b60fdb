"""Any samples give a valid workload, which says where it differs from them."""

from random import Random

import pytest

from revstore_bench.record import observation
from revstore_bench.record.observation import Observation
from revstore_bench.record.summary import summarize
from revstore_bench.workload import LIMITS, parse_workload, to_toml
from revstore_member.api.recording.samples import CallSample, StoreFacts

KINDS = ("get", "range", "count", "put", "insert", "delete", "grant", "revoke", "other")


def observe(samples, **facts):
    return Observation(samples=samples, states=[StoreFacts(**facts)])


@pytest.mark.parametrize("keys", [1, 999, 20_000_000, 5_000_000_000])
def test_number_of_keys_is_the_real_one(keys):
    """A recording used to shrink large stores, and enlarge small ones, in silence."""
    seen = observe([CallSample(kind="get", weight=1, keys=1)], keys=keys)
    assert summarize(seen).keys == keys


@pytest.mark.parametrize(
    ("fields", "remark"),
    [
        ({"watchers": LIMITS["watchers"] + 1}, "watchers is limited"),
        ({"value_bytes": LIMITS["value_bytes"] + 1}, "value_bytes is limited"),
        ({"key_bytes": 3}, "padded"),
        ({"keys": 101}, "are split"),
        ({"reads": 128}, "reads at most"),
    ],
)
def test_no_limit_is_silent(fields, remark):
    """A note appears if and only if a workload cannot state what was seen."""
    usual = {"kind": "put", "weight": 1, "keys": 1, "key_bytes": 20, "value_bytes": 9}
    for changes in ({}, fields):
        notes = summarize(observe([CallSample(**usual | changes)], keys=1000)).notes
        assert any(remark in note for note in notes) == bool(changes)


@pytest.mark.parametrize("seed", range(40))
def test_extreme_samples_give_a_valid_file(seed):
    """No mixture of tiny and huge numbers makes a file that cannot be read."""
    random = Random(seed)

    def number():
        return random.choice([1, 1, 2, 99, 128, 10**5, 10**9])

    samples = [
        CallSample(
            kind=kind,
            weight=random.choice([0.001, 1, 1e9]),
            seconds=random.choice([0, 100]),
            keys=number(),
            reads=number() - 1,
            counted=number() - 1,
            key_bytes=number(),
            checksum=random.randrange(random.choice([1, 3, 1000])),
            value_bytes=random.choice([None, number() - 1]),
            is_leased=random.random() < 0.5,
        )
        for kind in ["get", *random.choices(KINDS, k=random.choice([0, 3, 150]))]
    ]
    seen = observe(samples, keys=number() - 1, leases=number() - 1)
    seen.seconds = random.choice([0, 1])
    parse_workload(to_toml(summarize(seen)))


def test_long_recording_keeps_its_proportions(monkeypatch):
    """Memory is bounded, and early calls weigh as much as late ones."""
    monkeypatch.setattr(observation, "SAMPLES_MAX", 1000)
    seen = observe([])
    for kind in ["get"] * 30 + ["grant"] * 70:
        seen.add([CallSample(kind=kind, weight=1, keys=1) for _ in range(100)])
    assert len(seen.samples) <= 1000
    assert summarize(seen).mix["get"] == pytest.approx(30, abs=5)
