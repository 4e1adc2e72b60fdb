"""Members whose wall clock steps."""

import time
from datetime import timedelta

import pytest

import revstore
from revstore_archive import retention, stopwatch
from revstore_archive.times import format_time
from tests.plugins.archive.support import write, write_with_bases
from tests.support.process import wait_for
from tests.support.stores.archives import (
    open_store,
    restored_state,
    run,
    spans,
    state_of,
)

pytestmark = pytest.mark.slow


@pytest.fixture
def step(monkeypatch):
    """A function that steps this process's wall clock."""
    time_ns, offsets = time.time_ns, []

    def step(**amount):
        offsets.append(timedelta(**amount) // timedelta(microseconds=1) * 1000)

    monkeypatch.setattr(time, "time_ns", lambda: time_ns() + sum(offsets))
    return step


@pytest.fixture
def expiries(monkeypatch):
    """A list that grows whenever a member has applied the retention."""
    done, apply = [], retention.Retention.apply
    monkeypatch.setattr(retention.Retention, "apply", lambda *a: done.append(apply(*a)))
    monkeypatch.setattr("revstore_archive.options.CHECK_INTERVAL_S", 0.01)
    monkeypatch.setattr("revstore_archive.options.UPLOADS_PER_CHECK", 1)
    return done


def wait_expiry(expiries):
    count = len(expiries)
    wait_for(lambda: len(expiries) > count + 1, "the retention", poll_s=0.02)


@pytest.mark.parametrize(
    "fault", ["forward", "forward while stopped", "back and forth"]
)
def test_steps_expire_nothing(fault, url, tmp_path, step, expiries):
    """The retention goes by elapsed time, whatever the wall clock says."""
    options = {"archive_retention": "7d", "archive_base_interval": "1ns"}
    with open_store(tmp_path / "data", url, **options) as store:
        states = write_with_bases(store, url, 2)
        if fault == "back and forth":
            step(days=-30)
            write_with_bases(store, url, 1)
        if fault != "forward while stopped":
            step(days=30)
        wait_expiry(expiries)
    step(days=30 * (fault == "forward while stopped"))
    with open_store(tmp_path / "data", url, **options):
        wait_expiry(expiries)
    for revision, state in states.items():
        assert restored_state(url, tmp_path, to_revision=revision) == state
    assert spans(url)[0].bases[0].position.revision == 1


def test_elapsed_time_adds_up_over_restarts(url, tmp_path, step, expiries, monkeypatch):
    """Bases expire once enough time has really passed, also in several processes."""
    days, monotonic_us = [], stopwatch._monotonic_us
    monkeypatch.setattr(
        stopwatch, "_monotonic_us", lambda: monotonic_us() + sum(days) * 86400 * 10**6
    )
    options = {"archive_retention": "7d", "archive_base_interval": "1ns"}
    oldest = []
    for _ in range(2):
        with open_store(tmp_path / "data", url, **options) as store:
            write_with_bases(store, url, 1)
            days.append(4)
            step(days=4)
            write_with_bases(store, url, 1)
            wait_expiry(expiries)
        oldest.append(spans(url)[0].bases[0].position.revision)
    assert oldest == [1, 2]


def put_at(store, url, step, **amount):
    """Step the clock and write; return the write's time, and the state."""
    step(**amount)
    (state,) = write_with_bases(store, url, 1).values()
    return format_time(spans(url)[0].moments()[-1].time_us), state


def test_time_after_a_step_back(url, tmp_path, step, capsys):
    """A time never includes later writes; if it passed twice, the restore says so."""
    with open_store(tmp_path / "data", url, archive_base_interval="1ns") as store:
        moments = [
            put_at(store, url, step, minutes=n) for n in (0, 10, 10, -60, 10, 90)
        ]
    for moment, state in moments:
        assert restored_state(url, tmp_path, to_time=moment) == state
    for name, (moment, _) in (("twice", moments[0]), ("once", moments[3])):
        flags = (f"--data-dir={tmp_path}/{name}", f"--to-time={moment}")
        text = run(capsys, "restore", url, *flags)
        assert ("clock went back" in text) == (name == "twice")


@pytest.mark.parametrize("late_uploads", [False, True])
def test_clock_that_was_far_ahead(url, tmp_path, step, late_uploads, monkeypatch):
    """Entries from a wrong future hide none of the moments after the correction."""
    if late_uploads:  # No time seems to pass between them, so the step seems earlier.
        monkeypatch.setattr(stopwatch, "_monotonic_us", lambda: 0)
    with open_store(tmp_path / "data", url, archive_base_interval="1ns") as store:
        moments = [put_at(store, url, step, days=n) for n in (0, 900, -900, 1)]
    for moment, state in moments[1:]:
        assert restored_state(url, tmp_path, to_time=moment) == state


def test_small_step_back_is_evened_out(url, tmp_path, step):
    """Skew between leaders delays a write's time, and adds no warning."""
    with open_store(tmp_path / "data", url, archive_base_interval="1ns") as store:
        put_at(store, url, step)
        previous_us = spans(url)[0].last.time_us
        step(microseconds=previous_us - time.time_ns() // 1000 - 900_000)
        store.put("key", "later")
        state = state_of(store)
    (span,) = spans(url)
    assert not span.last.clock_steps
    times_us = [base.time_us for base in span.bases if base.position.revision == 3]
    assert min([span.last.time_us, *times_us]) >= previous_us
    step(hours=1)
    assert restored_state(url, tmp_path, to_time="now") == state


def test_restored_store_with_a_slow_clock_is_the_newest(url, tmp_path, step):
    """A timeline sorts after its ancestor, whatever their clocks say."""
    write(tmp_path / "a", url, "a")
    revstore.restore(url, tmp_path / "b")
    step(hours=-1)
    state = write(tmp_path / "b", url, "b")
    assert restored_state(url, tmp_path) == state
