"""Turns a skip into a failure where every tool must be installed, as in ``.ci/run``.

Only the reasons listed here may skip a test there. So a new test that needs a program, a
module or a release cannot drop out of CI in silence.
"""

from __future__ import annotations

import re

import pytest

VARIABLE = "TEST_TOOLS"
"""``required``, or ``all`` to require the soak's tools too.

With the prefix ``REVSTORE_``, each command under test would take it for a setting.
"""
CHOICES_OF_THE_RUN = (
    r"(needs|runs with) --long",
    r"kernels: none \(switched off .*",
    r"the kernels are optional here",
    r"needs the kernels",
)
LIMITS_OF_THE_MACHINE = (
    r"needs (root|Linux|Linux, and root|x86-64|fdatasync|files in memory|127\.0\.0\.2)",
    r"needs (access to )?/(proc|dev/[\w-]+)",
    r"(mounting a tmpfs needs|slow syncs need) root",
    r"network namespaces need root and Linux",
    r"not permitted to .*",
    r"this (system|user) (allows no|does not allow|cannot) .*",
    r"cannot (create a PID namespace|limit the disk: .*)",
    r"strace cannot attach: .*",
    r"no IPv6",
    r"this Python has no memfd_create",
    r"the temporary directory is not on a disk",
    r"the file system requires UTF-8",
    r"the sizes are those for 4 KiB pages",
    r"every signal has a name",
    r"(macOS refuses|other systems (refuse|reject)).*",
)
"""No installation changes these."""
TOOLS_OF_THE_SOAK = (r"kube-apiserver is not on PATH .*", r"needs kubectl")
UNSUPPORTED_CHECKS = "revstore_conformance/testing.py"
"""It skips the checks for capabilities that a plugin does not declare."""


def fail_if_tool_is_missing(
    report: pytest.TestReport | pytest.CollectReport, mode: str | None
) -> None:
    """Make a skipped test or module a failed one, unless its reason is listed."""
    if not mode or not report.skipped or hasattr(report, "wasxfail"):
        return
    path, _, reason = report.longrepr
    reason = reason.removeprefix("Skipped: ")
    allowed = CHOICES_OF_THE_RUN + LIMITS_OF_THE_MACHINE
    if mode != "all":
        allowed += TOOLS_OF_THE_SOAK
    is_allowed = any(re.fullmatch(pattern, reason, re.DOTALL) for pattern in allowed)
    if is_allowed or path.endswith(UNSUPPORTED_CHECKS):
        return
    report.outcome = "failed"
    report.longrepr = (
        f"{VARIABLE}={mode} forbids this skip: {reason}\n"
        "Install the tool in .ci/run. If no installation can help, list the reason in "
        "tests/support/skips.py."
    )
