"""The plugin under test, and the functions that run checks of all kinds.

The plugin is loaded from the module that its entry point names, as the server does.
"""

from __future__ import annotations

import importlib
import json
import subprocess
import sys
import time
from collections.abc import Callable, Mapping
from itertools import count
from pathlib import Path
from typing import Any, ClassVar, Self

import msgspec

from revstore.interfaces import backend, channel, consensus, peers, transport, wal
from revstore.plugin.document import clauses
from revstore.plugin.options import OptionText, convert_options
from revstore_conformance.causes import CAUSES
from revstore_conformance.deadline import (
    CALL_TIMEOUT_S,
    CallTimeoutError,
    run_with_deadline,
)
from revstore_conformance.explain import clauses_of, explain, requirement_of, text_of
from revstore_conformance.recorder import recorded
from revstore_conformance.system_calls import child_environment
from revstore_conformance.tracebacks import child_failed
from revstore_conformance.verdict import (
    ClauseError,
    Explanation,
    NotRun,
    Outcome,
    Unsupported,
    Verdict,
)

CONTRACTS = {"backend": backend, "wal": wal, "consensus": consensus}
QUICK_DIVISOR = 10
REPEATED_S = 3.0
"""A failed check is repeated to record its calls, unless it took longer than this."""

CHILD_TIMEOUT_S = 240.0
"""Timeout of a child process; only reached by checks that fail."""
HANGING_TIMEOUT_S = 5.0
"""Timeout of a call after another call of the plugin has hung."""
_hanging: set[tuple[str, str]] = set()


def load_plugin(kind: str, module: str, name: str = "") -> Any:
    """Return the plugin that a module registers; ``name`` selects one of several.

    Raises:
        ImportError: the module does not exist.
        LookupError: the module registers no plugin of that kind and name.
    """
    plugins: list[Any] = []
    getattr(importlib.import_module(module), f"revstore_register_{kind}")(
        plugins.append
    )
    for plugin in plugins:
        if name in ("", plugin.name):
            return plugin
    raise LookupError(f"{module} does not register a {kind} named {name!r}")


class PluginUnderTest:
    """Loads the plugin, and creates directories and child processes for its checks."""

    kind: ClassVar[str]
    child_module: ClassVar[str]
    """Module for child processes; its arguments are a command, the plugin and a
    directory.
    """
    return_clause: ClassVar[str]
    """The clause that requires every call to return."""
    call_timeout_s_min: ClassVar[float] = 0.0
    """Minimum timeout for calls of this kind of plugin, even in a quick run."""

    def __init__(
        self,
        module: str,
        root: Path,
        options: Mapping[str, Any] | None = None,
        *,
        name: str = "",
        seed: int = 0,
        call_timeout_s: float = CALL_TIMEOUT_S,
        quick: bool = False,
        display_name: str = "",
    ) -> None:
        self.module = module
        self.root = root
        self.plugin = load_plugin(self.kind, module, name)
        self.options = {**getattr(self.plugin, "small_options", {}), **(options or {})}
        self.seed = seed
        """Seed of all random numbers in the checks; printed after a failure."""
        self.quick = quick
        """Run all checks with fewer kills, power failures, examples and rows."""
        self.display_name = display_name or self.plugin.name
        """Name of the plugin on the command line."""
        if (module, self.plugin.name) in _hanging:
            call_timeout_s = min(call_timeout_s, HANGING_TIMEOUT_S)
        self.call_timeout_s = max(call_timeout_s, self.call_timeout_s_min)
        """Timeout of each call of the plugin."""
        self._numbers = count(1)
        self._children: list[subprocess.Popen[str]] = []

    def plugin_options(self) -> Any:
        """Return the options converted for the plugin's factory."""
        values = {
            name: OptionText(value) if isinstance(value, str) else value
            for name, value in self.options.items()
        }
        owner = f"{self.kind} {self.plugin.name!r}"
        return convert_options(self.plugin.options, values, owner)

    def perform(self, check: Callable[..., Any]) -> None:
        """Call a check with the arguments of its kind. Raises: as the check."""
        check(self)

    def amount(self, full: int) -> int:
        """Return ``full``, or a smaller number in a quick run."""
        return -(-full // QUICK_DIVISOR) if self.quick else full

    def replay(self, check: Callable[..., Any]) -> str:
        """Return the command that repeats a check."""
        parts = [
            "revstore conformance run",
            self.display_name,
            f"--check {short_name(check)}",
        ]
        small = getattr(self.plugin, "small_options", {})
        custom_options = self.options.items() - small.items()
        parts += [f"--option {name}={value}" for name, value in sorted(custom_options)]
        parts += [f"--seed {self.seed}"] * bool(self.seed)
        return " ".join([*parts, *["--quick"] * self.quick])

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc: object) -> None:
        """Close everything that the checks left open."""

    def require(self, is_supported: bool, declaration: str) -> None:
        """Skip the check if the plugin does not declare the capability that it tests.

        Raises:
            Unsupported: ``holds`` is False.
        """
        if not is_supported:
            raise Unsupported(f"{self.plugin.name} declares: {declaration}")

    def directory(self) -> Path:
        path = self.root / f"store-{next(self._numbers)}"
        path.mkdir(parents=True)
        return path

    def child_command(self, command: str, directory: Path, *rest: str) -> list[str]:
        """Return the ``python -m`` arguments for a command of the child module."""
        return [
            self.child_module,
            command,
            self.module,
            self.plugin.name,
            json.dumps(self.options),
            str(directory),
            *rest,
        ]

    def spawn(self, command: str, directory: Path, *rest: str) -> subprocess.Popen[str]:
        """Start a child process on a directory, with its output in a pipe."""
        arguments = self.child_command(command, directory, *rest)
        child = subprocess.Popen(
            [sys.executable, "-m", *arguments],
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            env=child_environment(),
        )
        self._children.append(child)
        return child

    def run_child(self, command: str, directory: Path, *rest: str) -> None:
        """Run a child process until it ends; a nonzero exit code fails the check."""
        with self.spawn(command, directory, *rest) as child:
            output, _ = child.communicate(timeout=CHILD_TIMEOUT_S)
        if child.returncode != 0:
            raise child_failed(output)

    def abandon(self) -> None:
        """Use a short timeout for all later calls, because the plugin has hung.

        This way a plugin that always hangs fails within minutes.
        """
        _hanging.add((self.module, self.plugin.name))
        for child in self._children:
            child.kill()


def short_name(check: Callable[..., Any]) -> str:
    """Return a short name for a check."""
    return check.__name__.removeprefix("check_")


def run_check(check: Callable[..., Any], harness: PluginUnderTest) -> Outcome:
    """Run a check and return its outcome, with an explanation of a failure."""
    start = time.monotonic()

    def outcome(verdict: Verdict, reason: str = "", **fields: Any) -> Outcome:
        return Outcome(
            short_name(check),
            clauses_of(check),
            requirement_of(check),
            verdict,
            round(time.monotonic() - start, 3),
            reason,
            **fields,
        )

    try:
        _attempt(check, harness)
    except CallTimeoutError as exc:
        failed_outcome = outcome(
            Verdict.FAIL, explanation=_explain(check, harness, exc, start)
        )
        if exc.is_idle:
            return failed_outcome
        return msgspec.structs.replace(failed_outcome, clauses=(harness.return_clause,))
    except Unsupported as exc:
        return outcome(Verdict.UNSUPPORTED, str(exc))
    except NotRun as exc:
        return outcome(Verdict.NOT_RUN, str(exc))
    except KeyboardInterrupt:
        raise
    except BaseException as exc:
        explanation = _explain(check, harness, exc, start)
        failed_clauses: tuple[str, ...] = ()
        if explanation.location:
            failed_clauses = clauses_of(check)[:1]
        elif isinstance(exc, ClauseError) and exc.clause:
            failed_clauses = (exc.clause,)
        return outcome(
            Verdict.FAIL, explanation=explanation, failed_clauses=failed_clauses
        )
    passed = outcome(Verdict.PASS)
    clauses = (*passed.clauses, harness.return_clause)
    return msgspec.structs.replace(passed, clauses=clauses)


def run_in_pytest(check: Callable[..., Any], harness: PluginUnderTest) -> None:
    """Run a check in a pytest test.

    Unsupported capabilities skip the test; a check that cannot run on this system fails
    it. Raises: the check's exception, with an explanation as a note.
    """
    import pytest

    start = time.monotonic()
    try:
        _attempt(check, harness)
    except Unsupported as exc:
        pytest.skip(str(exc))
    except NotRun as exc:
        description = f"{', '.join(clauses_of(check))}: {requirement_of(check)}"
        pytest.fail(f"INCOMPLETE, not run: {exc}\n{description}", pytrace=False)
    except KeyboardInterrupt:
        raise
    except BaseException as exc:
        explanation = _explain(check, harness, exc, start)
        texts = clause_texts(harness.kind)
        tested = {number: texts[number] for number in clauses_of(check)}
        exc.add_note(text_of(explanation, tested))
        raise


def _attempt(check: Callable[..., Any], harness: PluginUnderTest) -> None:
    try:
        run_with_deadline(lambda: harness.perform(check), harness.call_timeout_s)
    except CallTimeoutError:
        harness.abandon()
        raise


def _explain(
    check: Callable[..., Any],
    harness: PluginUnderTest,
    error: BaseException,
    start: float,
) -> Explanation:
    """Explain a failure; a short check is repeated to record its calls."""
    steps: tuple[str, ...] = ()
    explanation = explain(check, error, steps, harness.replay(check))
    if isinstance(error, CallTimeoutError):
        if error.is_idle:
            return explanation
        return msgspec.structs.replace(explanation, cause=CAUSES[harness.return_clause])
    if explanation.steps or time.monotonic() - start > REPEATED_S:
        return explanation
    with recorded() as calls:
        try:
            _attempt(check, harness)
        except KeyboardInterrupt:
            raise
        except BaseException:
            steps = tuple(calls)
            while steps and steps[-1].endswith(".close()"):
                steps = steps[:-1]  # Calls made while the exception was handled.
    return msgspec.structs.replace(explanation, steps=steps)


def clause_texts(kind: str) -> dict[str, str]:
    """Return the text of all clauses for a kind of plugin, by number."""
    modules = [transport, channel, peers] if kind == "transport" else [CONTRACTS[kind]]
    return {
        number: text for module in modules for number, text in clauses(module).items()
    }
