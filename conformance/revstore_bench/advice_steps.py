"""Writes the commands and the configuration that put a recommendation into effect."""

from __future__ import annotations

import tomllib
from math import ceil

from revstore.redaction import REDACTED
from revstore_bench.advice_size import space_bytes
from revstore_bench.subjects import SETTINGS, Subject
from revstore_bench.workload import Workload

GIB = 1 << 30
DEFAULT_QUOTA_BYTES = 2 * GIB
CONVERT = "convert-backend = true  # converts an existing store at its next start"
CONVERSION = """\
In a program, this opens the store in the directory data, and converts it:

    {call}

For a server, put the configuration below into revstore.toml, and restart one
member at a time, with its usual flags. This converts the store:

    revstore serve --data-dir data --config revstore.toml --convert-backend
"""
SETTINGS_ONLY = """\
In a program, this opens the store in the directory data with these settings:

    {call}

For a server, put the configuration below into revstore.toml, and restart one
member at a time, with its usual flags:

    revstore serve --data-dir data --config revstore.toml
"""


def describe_steps(subject: Subject, workload: Workload) -> str:
    """Return the steps for a program and for a server, ending with its configuration."""
    converts = subject.backend != workload.runs_on
    config = _configuration(subject, workload, converts)
    call = _open_call(subject, converts)
    in_use = f"The store already runs on {subject.backend}, so it needs no conversion."
    if converts:
        lines = [CONVERSION.format(call=call)]
    elif tomllib.loads(config) == {"server": {"backend": subject.backend}}:
        return f"{in_use}\n"
    else:
        lines = [in_use, SETTINGS_ONLY.format(call=call)]
    if REDACTED in config:
        lines += [f"Put your secrets in place of {REDACTED}.", ""]
    return "\n".join([*lines, "Server configuration:", "", config])


def _configuration(subject: Subject, workload: Workload, converts: bool) -> str:
    lines = ["[server]", CONVERT] if converts else ["[server]"]
    if (quota := space_bytes(workload)) > DEFAULT_QUOTA_BYTES:
        reason = f"for {workload.keys:,} keys and their history"
        lines.append(f"quota-backend-bytes = {ceil(quota / GIB) * GIB}  # {reason}")
    return subject.to_toml().replace("[server]", "\n".join(lines), 1)


def _open_call(subject: Subject, converts: bool) -> str:
    """Return the call of ``revstore.open``. An embedded store needs no quota."""
    # The file has the options with their types, and without secrets.
    tables = tomllib.loads(subject.to_toml())
    arguments: dict[str, object] = {"backend": subject.backend}
    for kind in ("backend", "wal"):
        for options in tables.get(kind, {}).values():
            arguments[f"{kind}_options"] = options
    settings = {name for name, _ in SETTINGS.values()}
    arguments |= {k: v for k, v in subject.arguments().items() if k in settings}
    if converts:
        arguments["convert_backend"] = True
    texts = [f"{name}={value!r}" for name, value in arguments.items()]
    return f"revstore.open('data', {', '.join(texts)})"
