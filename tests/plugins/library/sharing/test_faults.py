"""Eight processes share a store, while its owners are killed, frozen and ended."""

from random import Random

import pytest

import revstore
from revstore_sim.linearizability import check, partitions
from tests.plugins.library.sharing import worker
from tests.plugins.library.sharing.trial import FAULTS, Trial, read_record
from tests.support.differential.harness import SEED_VARIABLE, get_seed
from tests.support.process import wait_for
from tests.support.repository import REPOSITORY

PROCESSES = 8


@pytest.mark.slow
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("shared", [True, "process"])
def test_history_is_linearizable(tmp_path, long_run, monkeypatch, shared):
    """No write is lost or doubled, no watch has a gap, and only a kill fails a call."""
    # Another test may have started the fork server, in another directory.
    monkeypatch.syspath_prepend(REPOSITORY)
    seed = get_seed(1)
    print(f"{SEED_VARIABLE}={seed}")  # noqa: T201
    random = Random(seed)
    faults = list(FAULTS) * (50 if long_run else 3)
    random.shuffle(faults)
    trial = Trial(tmp_path, seed, shared, worker, PROCESSES)
    try:
        for fault in faults:
            trial.fill()
            trial.strike(fault, random)
        survivors = list(trial.running.values())
        paths = [tmp_path / f"{process.name}.record" for process in survivors]
        wait_for(lambda: all(read_record(p)["start"] for p in paths), "the watches")
        with revstore.open(
            tmp_path / "data", shared=shared, call_timeout_s=120
        ) as store:
            store.put(worker.END_KEY, "")
            for process in survivors:
                trial.reap(process, 0)
            history = [(e.revision, e.key, e.value) for e in store.history(prefix="k/")]
    finally:
        for process in trial.running.values():
            process.kill()
    assert trial.owner() is None
    records = [read_record(path) for path in tmp_path.glob("*.record")]
    check_calls(records, history)
    for record in filter(None, records):
        assert not record["error"]
        expected = [change for change in history if change[0] > record["start"][0]]
        assert record["event"] == expected[: len(record["event"])]
        for begin, end in record["unknown"]:
            assert any(
                begin <= after and before <= end for before, after in trial.kills
            )


def check_calls(records, history):
    calls = {(c.client, c.begin): c for r in records if r for c in r["call"]}
    revisions = {value: revision for revision, _, value in history if value}
    assert len(revisions) == sum(bool(value) for _, _, value in history), (
        "applied twice"
    )
    acknowledged = [call for call in calls.values() if call.known]
    print(f"{len(acknowledged)} of {len(calls)} calls were acknowledged")  # noqa: T201
    assert acknowledged
    for call in acknowledged:
        for action in call.executed:
            assert action.kind != "put" or revisions[action.value] == call.revision
    for group in partitions([c for c in calls.values() if c.known or c.writes()]):
        verdict = check(group)
        assert verdict.linearizable, verdict.text
