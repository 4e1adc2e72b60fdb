"""``revstore completion``: shell completion, built on click's."""

from __future__ import annotations

from collections.abc import Mapping

import click
from click.shell_completion import CompletionItem, get_completion_class

VARIABLE = "_REVSTORE_COMPLETE"
"""Set by the scripts when they call revstore for candidates."""
_SERVE_FLAG_COMMANDS = (["serve"], ["restore"], ["migrate"], ["config", "show"])
"""Commands whose flags click does not know, because ``parse_flags`` reads them."""


@click.command()
@click.argument("shell", type=click.Choice(["bash", "zsh", "fish"], False))
@click.pass_context
def completion(context: click.Context, shell: str) -> None:
    """Print the completion script for a shell.

    \b
    ~/.bashrc:                   eval "$(revstore completion bash)"
    ~/.zshrc, after compinit:    eval "$(revstore completion zsh)"
    ~/.config/fish/config.fish:  revstore completion fish | source
    """
    kind = get_completion_class(shell)
    assert kind is not None
    click.echo(kind(context.find_root().command, {}, "revstore", VARIABLE).source())


def complete(root: click.Command, instruction: str) -> int:
    """Answer a completion script; return the exit code."""
    shell = instruction.partition("_")[0]
    if (kind := get_completion_class(shell)) is None:
        return 1
    completer = kind(root, {}, "revstore", VARIABLE)
    words, incomplete = completer.get_completion_args()
    if any(words[: len(path)] == path for path in _SERVE_FLAG_COMMANDS):
        items = _complete_serve_flags(words[-1], incomplete)
    else:
        items = completer.get_completions(words, incomplete)
    click.echo("\n".join(map(completer.format_completion, items)))
    return 0


def _complete_serve_flags(previous: str, incomplete: str) -> list[CompletionItem]:
    """Complete a flag or its value: a plugin, a choice, or else a file."""
    from revstore.plugin.manager import PluginManager
    from revstore_server.config.flags import SETTINGS
    from revstore_server.config.formats import Format
    from revstore_server.config.parser import COMMAND_FLAGS

    flag = previous.lstrip("-") if previous.startswith("-") else ""
    setting = SETTINGS.get(flag)
    candidates: Mapping[str, str | None]
    if incomplete.startswith("-"):
        candidates = {
            f"--{name}": SETTINGS[name].description if name in SETTINGS else None
            for name in (*SETTINGS, *COMMAND_FLAGS)
        }
    elif setting and setting.syntax is Format.PLUGIN:
        kind = flag.removeprefix("peer-")
        reports = PluginManager().all()
        candidates = {item.name: item.summary for item in reports if item.kind == kind}
    elif setting and setting.choices:
        candidates = dict.fromkeys(filter(None, setting.choices))
    else:
        return [CompletionItem(incomplete, type="file")]
    return [
        CompletionItem(word, help=summary)
        for word, summary in candidates.items()
        if word.startswith(incomplete)
    ]
