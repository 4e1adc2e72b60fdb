"""Gives a command a plugin's option in any of its forms."""

import json
import shlex
from pathlib import Path


def give(form, monkeypatch, kind, plugin, option, value):
    """Set an option in one form, and return the flags that it needs."""
    if form.startswith("flag"):
        prefix = f"{kind}." if form == "flag with kind" else ""
        return shlex.quote(f"--set={prefix}{plugin}.{option}={value}")
    if form == "variable":
        monkeypatch.setenv(f"REVSTORE_SET_{plugin}_{option}".upper(), str(value))
        return ""
    Path("it.toml").write_text(f"[{kind}.{plugin}]\n{option} = {json.dumps(value)}\n")
    if form == "file":
        return "--config=it.toml"
    monkeypatch.setenv("REVSTORE_CONFIG", "it.toml")
    return ""
