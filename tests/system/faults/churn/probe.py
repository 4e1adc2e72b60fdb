"""Run ``revstore`` with a thread that reports the live Python objects.

Usage: ``python probe.py HOST serve ...``. Each connection to ``PORT`` gets one report.

The resident size hides a small leak: the allocator keeps freed memory and reuses it.
The interpreter's own counts are exact.
"""

from __future__ import annotations

import gc
import json
import socket
import sys
import threading
from collections import Counter

from revstore.cli.main import main

PORT = 2377


def count_objects() -> dict[str, object]:
    """Count all allocations, and by type those that the garbage collector tracks."""
    gc.collect()
    blocks = sys.getallocatedblocks()
    types: Counter[str] = Counter()
    for kind, count in Counter(map(type, gc.get_objects())).items():
        types[f"{kind.__module__}.{kind.__qualname__}"] += count
    return {"blocks": blocks, "types": types}


def serve_reports(listener: socket.socket) -> None:
    while True:
        with listener.accept()[0] as connection:
            connection.sendall(json.dumps(count_objects()).encode())


if __name__ == "__main__":
    listener = socket.create_server((sys.argv.pop(1), PORT))
    threading.Thread(target=serve_reports, args=(listener,), daemon=True).start()
    sys.exit(main())
