"""Generates the interface reference from the docstrings in ``revstore.interfaces``.

Usage: python -m revstore_conformance.reference docs/reference/interfaces.md
"""

from __future__ import annotations

import inspect
import re
import sys
from collections.abc import Callable
from pathlib import Path
from types import ModuleType

from revstore.interfaces import (
    authenticator,
    backend,
    changes,
    channel,
    consensus,
    external_log,
    layer,
    listener,
    peers,
    policy,
    transport,
    wal,
)

_SECTIONS = {
    "Backend": (backend, ["Backend", "Snapshot"]),
    "WAL": (wal, ["Wal"]),
    "Consensus": (consensus, ["Consensus"]),
    "External log": (external_log, ["ExternalLog"]),
    "Transport": (
        transport,
        ["Transport", "ClientServer", "Call", "CallBatch", "Stream"],
    ),
    "Channel": (channel, ["Channel", "ChannelStream"]),
    "Peers": (peers, ["PeerTransport", "Peers", "OutgoingStream", "IncomingStream"]),
    "Authenticator": (authenticator, ["Authenticator"]),
    "Listener": (listener, ["Listener"]),
    "Changes": (changes, ["ChangeListener"]),
    "Layer": (layer, ["Layer"]),
    "Policy": (policy, ["Policy", "StoreReader"]),
}

_CLAUSE = re.compile(r"^([A-Z]-\d\d)  (.*(?:\n {6}.*)*)", re.MULTILINE)


def clauses(module: ModuleType) -> dict[str, str]:
    """Return a contract's clauses, keyed by number."""
    matches = _CLAUSE.findall(inspect.getdoc(module) or "")
    return {number: _one_line(text) for number, text in matches}


def methods(interface: type) -> dict[str, str]:
    """Return the signature of each abstract method."""
    return {
        name: name if isinstance(member, property) else _signature(member)
        for name, member in vars(interface).items()
        if getattr(member, "__isabstractmethod__", False)
    }


def _signature(function: Callable[..., object]) -> str:
    prefix = "async " if inspect.iscoroutinefunction(function) else ""
    text = str(inspect.signature(function)).replace("b''", 'b""').replace("'", "")
    return prefix + function.__name__ + re.sub(r"self(, )?", "", text, count=1)


def _one_line(docstring: str) -> str:
    return " ".join(docstring.replace("Raises:\n", "Raises ").split()).replace(
        "``", "`"
    )


def _markdown() -> str:
    lines = []
    for title, (module, names) in _SECTIONS.items():
        lines += ["", f"## {title}", "", f"Module `{module.__name__}`.", ""]
        lines += [f"- **{number}** {text}" for number, text in clauses(module).items()]
        for cls in (getattr(module, name) for name in names):
            lines += ["", f"### `{cls.__name__}`", "", _one_line(cls.__doc__), ""]
            for name, signature in methods(cls).items():
                lines += [f"- `{signature}`: {_one_line(getattr(cls, name).__doc__)}"]
    return "\n".join(lines).strip()


def with_section(page: str, name: str, generate: Callable[[], str]) -> str:
    """Return the page with new text between the markers that have this name."""
    begin = f"<!-- {name}: begin (generated) -->"
    end = f"<!-- {name}: end -->"
    before, _, rest = page.partition(begin)
    _, found, after = rest.partition(end)
    if not found:
        raise ValueError(f"the page needs the markers {begin!r} and {end!r}")
    return f"{before}{begin}\n\n{generate()}\n\n{end}{after}"


def with_interfaces(page: str) -> str:
    """Return the page with its contracts regenerated."""
    return with_section(page, "interfaces", _markdown)


if __name__ == "__main__":
    path = Path(sys.argv[1])
    path.write_text(with_interfaces(path.read_text("utf-8")), "utf-8")
