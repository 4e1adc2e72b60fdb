"""``revstore completion``: shell completion, built on click's."""

from __future__ import annotations

from collections.abc import Sequence

import click
from click.shell_completion import get_completion_class

VARIABLE = "_REVSTORE_COMPLETE"
"""Set by the scripts when they call revstore for candidates."""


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
    # A command that parses its own flags, which click does not know, has this method.
    if complete_word := getattr(_find_command(root, words), "complete_word", None):
        items = complete_word(words[-1], incomplete)
    else:
        items = completer.get_completions(words, incomplete)
    click.echo("\n".join(map(completer.format_completion, items)))
    return 0


def _find_command(root: click.Command, words: Sequence[str]) -> click.Command:
    """Return the command that the first words name."""
    command, context = root, click.Context(root)
    for word in words:
        if isinstance(command, click.Group):
            command = command.get_command(context, word) or command
    return command
