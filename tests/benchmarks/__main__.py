"""``python -m tests.benchmarks NAME``: runs one of the suites."""

from __future__ import annotations

from revstore_bench.invocation import RecordedGroup
from tests.benchmarks import (
    base_class,
    growth,
    large,
    postgres,
    sharing,
    slow_volume,
    targets,
    transports,
)

SUITES = base_class, growth, large, postgres, sharing, slow_volume, targets, transports

main = RecordedGroup(
    help="Measure revstore for its manual.",
    commands=[suite.command for suite in SUITES],
)

if __name__ == "__main__":
    main(prog_name="python -m tests.benchmarks")
