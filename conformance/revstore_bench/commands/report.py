"""``revstore bench report``."""

from __future__ import annotations

from contextlib import suppress
from math import inf
from pathlib import Path

import click

from revstore.cli import output
from revstore_bench import baseline, digest, document, findings, results, sections
from revstore_bench.commands.forms import Forms, form_options

EXISTING_FILE = click.Path(exists=True, path_type=Path)


def _parse_threshold(
    _: click.Context, __: click.Parameter, text: str | None
) -> float | None:
    if text is None:
        return None
    with suppress(ValueError):
        # 0.1 could mean 10% as well, and no machine is steady enough for 0.1%.
        if 1 <= (percent := float(text.strip().removesuffix("%"))) < inf:
            return percent / 100
    raise click.BadParameter(f"{text!r} is not a percentage of at least 1, such as 10")


@click.command()
@click.argument("files", nargs=-1, required=True, type=EXISTING_FILE)
@form_options
@click.option("--json", "as_json", is_flag=True, help="Print the report as JSON.")
@click.option(
    "--baseline",
    "earlier",
    type=EXISTING_FILE,
    help="Earlier results to check against.",
)
@click.option(
    "--threshold",
    metavar="PERCENT",
    callback=_parse_threshold,
    help="The smallest change since the baseline that counts. "
    f"The default is {baseline.THRESHOLD:.0%}.",
)
@click.option(
    "--allow-unlike",
    is_flag=True,
    help="Use a baseline even if its machine, workloads or durability differ.",
)
def report(
    files: tuple[Path, ...],
    as_json: bool,
    earlier: Path | None,
    threshold: float | None,
    allow_unlike: bool,
    **paths: Path | None,
) -> None:
    """Show the results of one or more runs as text, HTML, Markdown, CSV or JSON.

    With --baseline, it exits with 1 if a figure is worse, or if a contender failed, is
    missing, or was measured in another way, or if the rounds are too few to tell.
    """
    if not earlier and (threshold or allow_unlike):
        raise click.UsageError("--threshold and --allow-unlike require --baseline")
    run = results.load(files)
    check = None
    changes = []
    if earlier:
        old = results.load([earlier])
        check = baseline.check(old, run, threshold or baseline.THRESHOLD, allow_unlike)
        changes = [findings.changes(check, old, run)]
    forms = Forms(**paths)
    forms.write(run, changes, quiet=as_json)
    if as_json:
        click.echo(document.to_json(run, check))
    elif forms:
        output.warn(*findings.warnings(run).lines)
        click.echo(sections.to_text(changes), nl=False)
    else:
        click.echo(digest.as_text(run, changes), nl=False)
    if check and not check.passed:
        raise click.exceptions.Exit(output.FAILURE)
