"""Repeated reads agree with the history, while owners are killed, frozen and ended."""

from bisect import bisect_right
from random import Random

import pytest

import revstore
from tests.plugins.library.sharing import reader
from tests.plugins.library.sharing.trial import FAULTS, Trial, read_record
from tests.support.differential.harness import SEED_VARIABLE, get_seed
from tests.support.repository import REPOSITORY


@pytest.mark.slow
@pytest.mark.timeout(3600)
@pytest.mark.sample("True")
@pytest.mark.parametrize("shared", [True, "process"])
def test_no_read_is_stale(tmp_path, long_run, monkeypatch, shared):
    """Each returns a state between its floor and the revision that follows it."""
    # Another test may have started the fork server, in another directory.
    monkeypatch.syspath_prepend(REPOSITORY)
    seed = get_seed(1)
    print(f"{SEED_VARIABLE}={seed}")  # noqa: T201
    random = Random(seed)
    faults = list(FAULTS) * (10 if long_run else 1)
    random.shuffle(faults)
    (tmp_path / "floors").write_bytes(bytes(reader.FLOORS_BYTES))
    trial = Trial(tmp_path, seed, shared, reader, 3)
    try:
        for fault in faults:
            trial.fill()
            trial.strike(fault, random)
    finally:
        for process in trial.running.values():
            process.kill()
            process.join()
    with revstore.open(tmp_path / "data", shared=shared, call_timeout_s=120) as store:
        states = {key: read_states(store, key) for key in reader.KEYS}
    rounds = [
        each
        for path in tmp_path.glob("*.record")
        for each in read_record(path)["reads"]
    ]
    for results, _, ceiling in rounds:
        for (key, revision), floor in results.items():
            starts, values = states[key]
            first = bisect_right(starts, floor) - 1
            assert revision in values[first : bisect_right(starts, ceiling)], key
    hits = sum(hits for _, hits, _ in rounds)
    print(f"the copy served {hits} of {len(rounds) * reader.READS_PER_WRITE} reads")  # noqa: T201
    assert hits


def read_states(store, key):
    """Return the revisions at which a key has changed, and what a read then returns."""
    events = list(store.history(key))
    values = [None if event.value is None else event.revision for event in events]
    return [0, *(event.revision for event in events)], [None, *values]
