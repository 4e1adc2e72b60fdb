"""``revstore`` with a sampling profiler, for ``budget``.

A timer interrupts the event loop, and charges its CPU time since the last interruption
to the innermost module that belongs to a stage; a kernel counts as its caller. SIGUSR2
writes the totals, in seconds, to the file named by the first argument.
"""

from __future__ import annotations

import json
import signal
import sys
import threading
import time
from collections import defaultdict
from functools import cache
from pathlib import Path
from types import FrameType

from revstore.cli.main import main as revstore

INTERVAL_S = 0.0005
STAGES = {
    "revstore_http2": "HTTP/2 frames",
    "revstore_grpc": "calls and socket writes",
    "revstore_activity": "parsing, checks and responses",
    "revstore_api": "parsing, checks and responses",
    "revstore_replica": "queues and batches",
    "revstore_raft": "consensus",
    "revstore_wal": "encoding the log",
    "revstore_state": "applying or looking up",
}
LOOP = "the event loop"
LOG = "writing the log"
BACKEND = "the backend's threads"


@cache
def _stage(module: str) -> str | None:
    return next((s for name, s in STAGES.items() if module.startswith(name)), None)


def main(file: str, *arguments: str) -> int:
    totals = defaultdict[str, float](float)
    charged_s = 0.0

    def charge(_: int, frame: FrameType | None) -> None:
        nonlocal charged_s
        stage = None
        while frame and not (stage := _stage(frame.f_globals.get("__name__", ""))):
            frame = frame.f_back
        earlier_s, charged_s = charged_s, time.thread_time()
        totals[stage or LOOP] += charged_s - earlier_s

    def report(*_: object) -> None:
        totals[LOG] = sum(
            time.clock_gettime(time.pthread_getcpuclockid(thread.ident))
            for thread in threading.enumerate()
            if thread.name.startswith("wal-") and thread.ident
        )
        totals[BACKEND] = time.process_time() - time.thread_time() - totals[LOG]
        Path(f"{file}.new").write_text(json.dumps(totals))
        Path(f"{file}.new").replace(file)

    signal.signal(signal.SIGUSR2, report)
    signal.signal(signal.SIGALRM, charge)
    signal.setitimer(signal.ITIMER_REAL, INTERVAL_S, INTERVAL_S)
    try:
        return revstore(list(arguments))
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
