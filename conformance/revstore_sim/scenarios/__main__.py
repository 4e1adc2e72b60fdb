"""Replays scenario files and compares their actual and expected output."""

from __future__ import annotations

import argparse
import re
import sys
import traceback
from collections.abc import Iterable, Iterator
from difflib import unified_diff
from pathlib import Path

from revstore_sim.scenarios import script
from revstore_sim.scenarios.commands import Session
from revstore_sim.scenarios.script import ScriptError

_LOG_LINE = re.compile(r"\s*(DEBUG|INFO|WARN|ERROR|FATAL) ")


def main(arguments: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(
        prog="python -m revstore_sim.scenarios",
        description="Replay transcripts of Raft scenarios.",
    )
    parser.add_argument("paths", nargs="+", type=Path, metavar="PATH")
    parser.add_argument(
        "--rewrite",
        action="store_true",
        help="update the expected output; review the diff before committing",
    )
    options = parser.parse_args(arguments)
    paths, failed = find_files(options.paths), 0
    for path in paths:
        if options.rewrite:
            rewrite(path)
        if failures := list(replay(path)):
            sys.stdout.write("\n".join(failures) + "\n")
            failed += 1
    sys.stdout.write(f"{len(paths) - failed} passed, {failed} failed\n")
    return 1 if failed or not paths else 0


def find_files(paths: Iterable[Path]) -> list[Path]:
    """Expand directories to the ``.txt`` files below them."""
    files: list[Path] = []
    for path in paths:
        files += sorted(path.rglob("*.txt")) if path.is_dir() else [path]
    return files


def replay(path: Path) -> Iterator[str]:
    """Yield a report for each mismatch, stopping at the first exception."""
    location = f"{path}:0: cannot be read"
    try:
        directives, _ = script.parse(path.read_text(encoding="utf-8"))
        session = Session()
        for directive in directives:
            location = f"{path}:{directive.line}: {' '.join(directive.header)}"
            expected = _normalize(directive.expected)
            actual = _normalize(session.handle(directive).splitlines())
            if actual != expected:
                diff = unified_diff(expected, actual, "expected", "actual", lineterm="")
                yield "\n".join([location, *diff])
    except (ScriptError, OSError, UnicodeDecodeError) as exc:
        yield f"{location}\n{exc}"
    except Exception:
        yield f"{location}\n{traceback.format_exc()}"


def rewrite(path: Path) -> None:
    """Replay a file and update its expected output. Raises: ScriptError."""
    directives, trailing_lines = script.parse(path.read_text(encoding="utf-8"))
    session = Session()
    for directive in directives:
        directive.expected = session.handle(directive).splitlines()
    script.write(path, directives, trailing_lines)


def _normalize(lines: list[str]) -> list[str]:
    """Drop log lines, since our core has no logger, and treat "ok" as no output."""
    kept = [line.rstrip() for line in lines if not _LOG_LINE.match(line)]
    while kept and not kept[-1]:
        kept.pop()
    return [] if kept == ["ok"] else kept


if __name__ == "__main__":
    sys.exit(main())
