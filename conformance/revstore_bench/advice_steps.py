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


def describe_steps(subject: Subject, workload: Workload) -> str:
    """Return the steps for a program and for a server, ending with its configuration."""
    config = _configuration(subject, workload)
    lines = [
        "In a program, this opens the store in the directory data, and converts it:",
        "",
        f"    {_open_call(subject)}",
        "",
        "For a server, put the configuration below into revstore.toml, and restart one",
        "member at a time, with its usual flags. This converts the store:",
        "",
        "    revstore serve --data-dir data --config revstore.toml --convert-backend",
        "",
    ]
    if REDACTED in config:
        lines += [f"Put your secrets in place of {REDACTED}.", ""]
    return "\n".join([*lines, "Server configuration:", "", config])


def _configuration(subject: Subject, workload: Workload) -> str:
    lines = ["[server]", CONVERT]
    if (quota := space_bytes(workload)) > DEFAULT_QUOTA_BYTES:
        reason = f"for {workload.keys:,} keys and their history"
        lines.append(f"quota-backend-bytes = {ceil(quota / GIB) * GIB}  # {reason}")
    return subject.to_toml().replace("[server]", "\n".join(lines), 1)


def _open_call(subject: Subject) -> str:
    """Return the call of ``revstore.open``. An embedded store needs no quota."""
    # The file has the options with their types, and without secrets.
    tables = tomllib.loads(subject.to_toml())
    arguments: dict[str, object] = {"backend": subject.backend}
    for kind in ("backend", "wal"):
        for options in tables.get(kind, {}).values():
            arguments[f"{kind}_options"] = options
    settings = {name for name, _ in SETTINGS.values()}
    arguments |= {k: v for k, v in subject.arguments().items() if k in settings}
    texts = [f"{name}={value!r}" for name, value in arguments.items()]
    return f"revstore.open('data', {', '.join(texts)}, convert_backend=True)"
