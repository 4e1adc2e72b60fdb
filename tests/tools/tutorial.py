"""Runs the commands in ``docs/plugins/writing.md`` in an empty folder.

    python tests/tools/tutorial.py WHEEL REPOSITORY

Each server that the tutorial starts must serve a request before it is stopped.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
import tempfile
from pathlib import Path

SERVERS = ("revstore serve", "revstore demo")
SERVE = """
{command} >server.log 2>&1 &
server=$!
for attempt in $(seq 60); do
  revstore ctl put typed tutorial >/dev/null 2>&1 && break
  kill -0 $server || {{ cat server.log; exit 1; }}
  sleep 0.5
done
revstore ctl get typed | grep -qx tutorial || {{ cat server.log; exit 1; }}
kill -INT $server
wait $server || true
"""


def main(wheel: str, repository: str) -> int:
    """Run the commands in one shell and return its exit code."""
    page = Path(repository, "docs/plugins/writing.md").read_text("utf-8")
    lines = ["set -e"]
    for command in re.findall(r"^\$ (.*)$", page, re.MULTILINE):
        lines.append(f"echo {command!r}" if "'" not in command else f'echo "{command}"')
        lines.append(
            SERVE.format(command=command) if command.startswith(SERVERS) else command
        )
        if command.endswith("/activate"):
            # Install our wheel first, so that pip never fetches a published revstore.
            lines.append(f"pip install -q --no-deps '{Path(wheel).resolve()}'")
    constraints = str(Path(repository, "constraints.txt").resolve())
    environment = {**os.environ, "PIP_CONSTRAINT": constraints}
    with tempfile.TemporaryDirectory() as folder:
        shell = ["bash", "-c", "\n".join(lines)]
        return subprocess.run(
            shell, cwd=folder, env=environment, check=False
        ).returncode


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
