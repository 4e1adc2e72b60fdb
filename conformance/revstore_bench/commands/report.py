"""``revstore bench report``."""

from __future__ import annotations

from pathlib import Path

import click

from revstore_bench import page, results, tables, verdict
from revstore_bench.commands import options
from revstore_bench.guide import write as write_guide

EXISTING_FILE = click.Path(exists=True, path_type=Path)


@click.command()
@click.argument("files", nargs=-1, required=True, type=EXISTING_FILE)
@click.option("--html", type=options.NEW_FILE, help="Write an HTML page with charts.")
@options.guide
@click.option("--baseline", type=EXISTING_FILE, help="Earlier results to compare with.")
def report(
    files: tuple[Path, ...],
    html: Path | None,
    guide: Path | None,
    baseline: Path | None,
) -> None:
    """Show the results of one or more runs as text, HTML or Markdown."""
    run = results.load(files)
    old = results.load([baseline]) if baseline else None
    if html:
        html.write_text(page.render(run, old), encoding="utf-8")
        click.echo(f"wrote {html}")
    if guide:
        write_guide(run, guide)
    if not (html or guide):
        if summary := verdict.summary(run):
            click.echo("\n".join([*summary, ""]))
        click.echo(tables.plain(tables.winner_table(run.comparisons())), nl=False)
    if old and not html:
        click.echo("\n" + tables.plain(tables.changes_table(old, run)))
        click.echo(verdict.contradiction_report(old, run))
