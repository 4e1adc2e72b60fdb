"""Turns the examples of a Markdown page into a shell script that checks them."""

import re
import shlex

BLOCK = re.compile(r"^```(console|python)\n(.*?)^```", re.MULTILINE | re.DOTALL)
COMMAND = re.compile(r"^\$ (.*)\n((?:[^$].*\n)*)", re.MULTILINE)
READY = {"revstore serve": "ready to serve client", "revstore demo": "is the leader"}
"""Commands that run until Ctrl-C, and what they print once they have started."""

SLOW_START_S = 8
"""Delays background servers beyond ctl's default timeouts, as a busy machine can."""

UNTIL_CTRL_C = """
# Empty the log before the job starts, or grep may find the previous command's line.
: >foreground.log
{command} >>foreground.log 2>&1 &
foreground=$!
for attempt in $(seq 240); do
  grep -q {ready} foreground.log && break
  kill -0 $foreground || break
  sleep 0.5
done
grep -q {ready} foreground.log || {{ cat foreground.log; exit 1; }}
eval "$(grep -o 'export ETCDCTL_ENDPOINTS=.*' foreground.log)"
patience='--dial-timeout 60s --command-timeout 60s'
revstore ctl put typed page $patience
revstore ctl get typed $patience | grep -qx page
unset ETCDCTL_ENDPOINTS
kill -TERM $foreground
wait $foreground
"""


def script(page, *, check_output, skip=()):
    """Return a script that runs the page's examples in order and stops at a failure.

    With ``check_output``, commands must print the lines that the page shows.
    """
    lines = ["set -e -o pipefail"]
    for language, body in BLOCK.findall(page):
        if language == "python":
            if check_output:
                lines.append(f"python -c {shlex.quote(body)}")
            continue
        for command, output in COMMAND.findall(body):
            if not command.startswith(skip):
                lines.append(f"echo {shlex.quote('$ ' + command)}")
                lines.append(_run(command, output if check_output else ""))
    return "\n".join(lines)


def _run(command, output):
    for start, ready in READY.items():
        if command.startswith(start) and not command.endswith("&"):
            return UNTIL_CTRL_C.format(command=command, ready=shlex.quote(ready))
    if command.endswith("&"):
        return f"(sleep {SLOW_START_S}; exec {command.removesuffix('&')}) &"
    if output:
        return f"{command} | diff - <(printf %s {shlex.quote(output)})"
    return command
