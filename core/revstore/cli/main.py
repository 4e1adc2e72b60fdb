"""Entry point for the ``revstore`` command. Heavy imports are left to subcommands."""

from __future__ import annotations

import gc
import os
import signal
import sys
from collections.abc import Sequence
from typing import TYPE_CHECKING

import click

from revstore.cli import output
from revstore.cli.lazy import LazyGroup
from revstore.redaction import add_argument_secrets

if TYPE_CHECKING:
    from revstore.plugin.commands import Command

GC_THRESHOLD = 250_000
"""Imports create many objects and little garbage. With Python's default threshold of
700, collections take a tenth of a server's startup; with this one, none runs."""

_COMMANDS: dict[str, tuple[str, str]] = {
    "plugins": ("plugins:plugins", "List, check and create plugins."),
    "completion": ("completion:completion", "Print a shell completion script."),
    "version": ("version:version", "Print version information."),
}


def _plugin_commands(name: str) -> dict[str, Command]:
    from revstore.plugin.commands import find_commands

    commands, problems = find_commands(name=name)
    output.warn(*problems)
    return commands


def _print_version(ctx: click.Context, param: click.Parameter, value: bool) -> None:
    if value and not ctx.resilient_parsing:
        from revstore.cli.version import print_version

        print_version()
        ctx.exit(output.OK)


class _RootGroup(LazyGroup):
    def _summaries(self) -> dict[str, str]:
        """List the commands for a server first."""
        from revstore.plugin.sources import SERVER_COMMANDS

        summaries = super()._summaries()
        first = {name: summaries[name] for name in SERVER_COMMANDS if name in summaries}
        return first | summaries


@click.group(
    cls=_RootGroup,
    package="revstore.cli",
    table=_COMMANDS,
    plugins=_plugin_commands,
    context_settings={"help_option_names": ["-h", "--help"]},
)
@click.option("--debug", is_flag=True, help="Print a traceback with every error.")
@click.option(
    "--version",
    is_flag=True,
    is_eager=True,
    expose_value=False,
    callback=_print_version,
    help="Print version information and exit.",
)
def cli(debug: bool) -> None:
    """An etcd-compatible, revisioned key-value store built from plugins.

    'revstore serve' runs a server that accepts etcd's flags and any etcd v3 client.
    """


def _exit_on_sigterm() -> None:
    """Linux drops signals to a container's first process unless it has a handler."""
    signal.signal(signal.SIGTERM, lambda number, _: os._exit(128 + number))


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command line and return the exit code."""
    if arguments is None:  # The process is ours.
        gc.set_threshold(GC_THRESHOLD)
        if os.getpid() == 1:
            _exit_on_sigterm()
    arguments = list(sys.argv[1:] if arguments is None else arguments)
    add_argument_secrets(arguments)
    try:
        if instruction := os.environ.get("_REVSTORE_COMPLETE"):
            from revstore.cli.completion import complete

            return complete(cli, instruction)
        with cli.make_context("revstore", list(arguments)) as context:
            result = cli.invoke(context)
            return result if isinstance(result, int) else output.OK
    except click.exceptions.Exit as exc:
        return exc.exit_code
    except click.exceptions.NoArgsIsHelpError as exc:
        click.echo(exc.format_message())
        return output.USAGE
    except click.UsageError as exc:
        output.error(exc.format_message())
        path = exc.ctx.command_path if exc.ctx is not None else "revstore"
        click.echo(f"see '{path} --help' for usage", err=True)
        return output.USAGE
    except click.ClickException as exc:
        output.error(exc.format_message())
        return output.FAILURE
    except (click.Abort, KeyboardInterrupt):
        output.error("interrupted")
        return output.FAILURE
    except BrokenPipeError:
        # Exit quietly if the reader went away, as in ``revstore ... | head``.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return output.FAILURE
    except Exception as exc:
        return _report_error(exc, debug="--debug" in arguments)


def _report_error(exc: Exception, *, debug: bool) -> int:
    from revstore.common.extras import missing_module_hint
    from revstore.errors import RevstoreError, UsageError

    output.exception(exc, debug=debug)
    if hint := missing_module_hint(exc):
        output.error(f"an optional package is missing; install it with: {hint}")
    elif not isinstance(exc, RevstoreError | OSError):
        output.error(
            f"this is a bug in revstore ({type(exc).__name__}); run again with "
            "'revstore --debug ...' and report the output"
        )
    return output.USAGE if isinstance(exc, UsageError) else output.FAILURE
