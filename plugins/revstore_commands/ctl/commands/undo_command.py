"""Builds the shell command that takes back an action."""

from __future__ import annotations

import shlex
from collections.abc import Sequence

from revstore.interfaces.plugin_tools import escape
from revstore_commands.ctl.changes.receipt import ActionReceipt
from revstore_commands.ctl.commands import Flags


def undo_command(
    flags: Flags, receipt: ActionReceipt, names: Sequence[bytes], is_prefix: bool
) -> str:
    """Return a command for the same cluster and user, without the password."""
    words = ["revstore", "ctl", "revert", f"--to-revision={receipt.before}"]
    if receipt.last:
        words.append(f"--until={receipt.last}")
    if not (receipt.is_contiguous or receipt.problem):
        words.append(f"--receipt={receipt.path}")
    words += ["--exact"] * (not is_prefix)
    for name in ("endpoints", "user", "cacert", "cert", "key", "server_name"):
        value = getattr(flags, name)
        if value := value.partition(":")[0] if name == "user" else value:
            words.append(f"--{name.replace('_', '-')}={value}")
    words += ["--insecure-skip-tls-verify"] * flags.insecure_skip_tls_verify
    words += ["--insecure-transport=false"] * (not flags.insecure_transport)
    escaped = [escape(name) for name in names]
    words += ["--"] * any(name.startswith("-") for name in escaped)
    return shlex.join([*words, *escaped])


def undo_caveats(receipt: ActionReceipt) -> list[str]:
    """Return the ways in which ``undo_command`` may not be exact."""
    caveats = []
    if receipt.is_partial:
        caveats.append(
            "an unfinished earlier run of this action has been compacted, so the undo "
            "leaves its changes; 'revstore ctl revert --from' restores from a backup"
        )
    if receipt.problem and not receipt.is_contiguous:
        caveats.append(
            f"the receipt {receipt.problem}, so the undo command also takes back what "
            "others wrote to these keys meanwhile, and another run of the command gets "
            "its own; set XDG_STATE_HOME to a writable directory"
        )
    return caveats
