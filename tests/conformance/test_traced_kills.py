"""A traced process can end itself between system calls, without upsetting strace."""

import os
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from revstore_conformance.resources import kill_between_calls, run_in_fork
from revstore_conformance.system_calls import run_under_strace, unavailable_reason

KILLS = 200


def live():
    sink = os.open(os.devnull, os.O_WRONLY)

    def write():
        while True:
            os.write(sink, b"x")

    for target in [write, threading.Event().wait] * 3:
        threading.Thread(target=target, daemon=True).start()
    kill_between_calls()


@pytest.mark.slow
@pytest.mark.long
def test_strace_survives_the_kills_of_busy_threads(tmp_path):
    """A kill must not overtake strace's handling of the stop that precedes it."""
    if reason := unavailable_reason():
        pytest.skip(reason)

    def count_lives(number):
        trace = tmp_path / f"{number}.trace"
        options = ["--trace=openat,close,write"]
        run_under_strace(options, ["tests.conformance.test_traced_kills"], trace)
        return trace.read_text().count("O_WRONLY")

    # The race needs a strace that has to wait for a processor.
    runs = 2 * os.cpu_count()
    with ThreadPoolExecutor(runs) as pool:
        assert min(pool.map(count_lives, range(runs))) >= KILLS


if __name__ == "__main__":
    for _ in range(KILLS):
        run_in_fork(live)
