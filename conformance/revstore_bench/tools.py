"""Runs external load generators: etcd's ``benchmark`` and ``h2load``."""

from __future__ import annotations

import re
import shutil
import subprocess
from collections.abc import Sequence

from revstore_bench.measure import Sample
from revstore_bench.processes import MeasurementError
from revstore_bench.servers import BenchServer

TIMEOUT_S = 300


def run_tool(command: Sequence[str], member: BenchServer) -> str:
    """Return the tool's output; raise MeasurementError if any call failed."""
    if shutil.which(command[0]) is None:
        raise MeasurementError(f"{command[0]} is not on the PATH; see 'make tools'")
    process = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_S)
    failed_calls = process.stdout.partition("Error distribution:")[2].strip()
    if process.returncode or failed_calls:
        reason = failed_calls[:300] or (process.stdout + process.stderr)[-300:]
        raise MeasurementError(f"{reason} ({' '.join(command)})")
    member.check_connections()
    return process.stdout


def parse_summary(output: str) -> Sample:
    """Read ``benchmark``'s last summary; for watches, that is the event latency."""
    rate, p50, p99 = (
        float(re.findall(rf"{label}\s+([\d.]+)", output)[-1])
        for label in ("Requests/sec:", " 50% in", " 99% in")
    )
    return {"rate": rate, "p50_us": p50 * 1e6, "p99_us": p99 * 1e6}
