"""A program that is repeatedly interrupted by real signals at random times.

Arguments: directory, backend, seed, number of interrupts. Each interrupt aborts a round
of calls; the program keeps using the store, and sometimes reopens it.
"""

from __future__ import annotations

import faulthandler
import signal
import sys
from random import Random

import revstore

DELAY_MAX_S = 0.004
HANG_TIMEOUT_S = 60.0


def main() -> None:
    """Write while being interrupted, and verify the acknowledged writes."""
    path, backend, seed, total = sys.argv[1], sys.argv[2], *map(int, sys.argv[3:5])
    random = Random(seed)
    faulthandler.dump_traceback_later(HANG_TIMEOUT_S + total / 10, exit=True)
    signal.signal(signal.SIGALRM, signal.default_int_handler)
    store = revstore.open(path, backend=backend)
    acknowledged = interrupts = 0
    # Python swallows an interrupt that lands in a destructor. End the round anyway.
    swallowed: list[type[BaseException]] = []
    sys.unraisablehook = lambda unraisable: swallowed.append(unraisable.exc_type)
    while interrupts < total:
        swallowed.clear()
        try:
            signal.setitimer(signal.ITIMER_REAL, random.uniform(1e-5, DELAY_MAX_S))
            while KeyboardInterrupt not in swallowed:
                store.put("number", str(acknowledged + 1))
                acknowledged += 1
                store.get("number")
                with store.watch("number", start_revision=2) as watcher:
                    watcher.next_event()
                list(store.range())
        except KeyboardInterrupt:
            interrupts += 1
        signal.setitimer(signal.ITIMER_REAL, 0)
        if interrupts % 50 == 0:
            store.close()
            store = revstore.open(path)
        # An unacknowledged put may still take effect until the next put returns.
        store.put("next", "x")
        pair = store.get("number")
        stored = 0 if pair is None else int(pair.value)
        assert stored in (acknowledged, acknowledged + 1), (stored, acknowledged)
        acknowledged = stored
    store.close()
    with revstore.open(path) as store:
        assert [int(pair.value) for pair in store.range("number")] == [acknowledged]
    sys.stdout.write(f"{interrupts} interrupts, {acknowledged} writes\n")


if __name__ == "__main__":
    main()
