"""Finds and loads the plugin under test, and provides what its checks need."""

from __future__ import annotations

import json
import os
import re
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager, nullcontext, suppress
from functools import partial
from importlib import import_module
from itertools import count
from pathlib import Path
from types import ModuleType
from typing import Any, ClassVar

import msgspec

from revstore.common.closing import Closing
from revstore.errors import PluginError, UsageError
from revstore.interfaces import channel, external_log, peers
from revstore.plugin.descriptors import small_options
from revstore.plugin.listing import installed_plugins
from revstore.plugin.manager import PluginManager
from revstore.plugin.options import OptionText, convert_options, redact_options
from revstore_conformance.failures import Unsupported, child_error, summarize
from revstore_conformance.recorder import recordable
from revstore_conformance.reference import clauses
from revstore_conformance.system_calls import (
    CHILD_TIMEOUT_S,
    child_environment,
    wait_for_child,
)

Check = Callable[..., Any]
ChildTask = tuple[Callable[..., None], *tuple[int, ...]]
"""A function to run in a child process, and its extra arguments; see ``child_main``."""

QUICK_DIVISOR = 10
TIMEOUT_AFTER_HANG_S = 5.0
"""Call timeout once a plugin has hung, so that the rest of its run fails quickly."""
_hung_plugins: set[tuple[str, str]] = set()


class Subject(msgspec.Struct, frozen=True, kw_only=True):
    """The plugin under test and the settings for the run."""

    kind: str
    module: str
    name: str
    distribution: str = ""
    version: str = ""
    display_name: str = ""
    """NAME or KIND:NAME, as given on the command line."""
    options: Mapping[str, Any] = {}
    seed: int = 0
    quick: bool = False
    """Run every check, but with fewer kills, power failures, examples and rows."""

    def checks(self) -> dict[str, Check]:
        return {short_name(check): check for check in load_suite(self.kind).CHECKS}

    def harness(self, root: Path, call_timeout_s: float = 60.0) -> PluginUnderTest:
        """Load the plugin; its files go under ``root``."""
        cls: type[PluginUnderTest] = load_suite(self.kind).HARNESS
        return cls(self, root, call_timeout_s)

    def descriptor(self) -> Any:
        plugins: list[Any] = []
        module = import_module(self.module)
        getattr(module, f"revstore_register_{self.kind}")(plugins.append)
        return {plugin.name: plugin for plugin in plugins}[self.name]

    def redacted(self) -> Subject:
        """Return a copy without the values of secret options, for reports."""
        # A listener has flags instead of a model, so all its values are hidden.
        model = getattr(self.descriptor(), "options", None) if self.options else None
        return msgspec.structs.replace(
            self, options=redact_options(model, self.options)
        )

    def replay_command(self, check: Check) -> str:
        name = self.display_name or self.name
        parts = [f"revstore conformance run {name} --check {short_name(check)}"]
        options = self.redacted().options
        parts += [f"--option {key}={options[key]}" for key in sorted(options)]
        parts += [f"--seed {self.seed}"] if self.seed else []
        return " ".join([*parts, "--quick"] if self.quick else parts)


def find(display_name: str, **settings: Any) -> Subject:
    """Look up an installed plugin by NAME or KIND:NAME.

    Raises:
        PluginError: the plugin does not exist or cannot be loaded.
        UsageError: the name is ambiguous.
    """
    kind, _, name = display_name.rpartition(":")
    installed = installed_plugins(PluginManager())
    matches = [p for p in installed if p.name == name and kind in ("", p.kind)]
    if not matches:
        names = ", ".join(sorted({plugin.name for plugin in installed}))
        raise PluginError(f"unknown plugin {display_name!r}; installed: {names}")
    report = matches[0]
    if report.status not in ("ok", "driver missing"):
        raise PluginError(f"{display_name}: {report.detail}")
    if len(matches) > 1:
        choices = " or ".join(f"{match.kind}:{name}" for match in matches)
        raise UsageError(f"{display_name!r} is ambiguous; use {choices}")
    subject = msgspec.convert(report, Subject, from_attributes=True)
    return msgspec.structs.replace(subject, display_name=display_name, **settings)


class MemberSetup(msgspec.Struct, frozen=True):
    """How to run the plugin under test in real members."""

    flags: list[str]
    members: int = 1
    scheme: str = "http"
    """The scheme of the client URLs."""
    uses_own_channel: bool = False
    is_persistent: bool = True
    peer_scheme: str = "http"
    channel_tls: channel.ChannelTls | None = None
    """The settings of the plugin's own channel."""


class PluginUnderTest(Closing):
    """Base class for the harnesses; there is one for each plugin kind."""

    hang_clause: ClassVar[str]
    """The clause that a hanging call violates."""
    call_timeout_s_min: ClassVar[float] = 0.0

    def __init__(self, subject: Subject, root: Path, timeout_s: float = 60.0) -> None:
        self.subject = subject
        self.seed = subject.seed
        self.plugin = subject.descriptor()
        self.capabilities: Any = getattr(self.plugin, "capabilities", None)
        self.forced_options: dict[str, Any] = {}
        """Options that the current check needs, whatever the user has set."""
        if (subject.module, subject.name) in _hung_plugins:
            timeout_s = min(timeout_s, TIMEOUT_AFTER_HANG_S)
        self.call_timeout_s = max(timeout_s, self.call_timeout_s_min)
        self._directories = (root / f"store-{number}" for number in count(1))
        self._children: list[subprocess.Popen[str]] = []
        self._cleanups: list[Callable[[], None]] = []

    @staticmethod
    def share(subject: Subject) -> AbstractContextManager[dict[str, str]]:
        """Start what all of a run's workers need; yield environment variables for them."""
        return nullcontext({})

    def plugin_options(self) -> Any:
        options = {**small_options(self.plugin), **self.subject.options}
        options |= self.forced_options
        options |= {k: OptionText(v) for k, v in options.items() if isinstance(v, str)}
        owner = f"{self.subject.kind} {self.subject.name!r}"
        return convert_options(self.plugin.options, options, owner)

    def instantiate(self, *args: object) -> Any:
        return recordable(self.plugin.factory(*args, self.plugin_options()))

    def perform(self, check: Check) -> None:
        """Call a check. Subclasses override this to pass other arguments."""
        check(self)

    def member_setup(self) -> MemberSetup:
        return MemberSetup([f"--{self.subject.kind}={self.subject.name}"])

    def run_in_members(self, wrapper: Callable[..., None] | None = None) -> None:
        """Run the script in ``end_to_end``, which has its own time limits.

        A ``wrapper`` runs in the child process instead, and starts the script itself.
        """
        self.member_setup()  # Raises Unsupported, which a child process cannot report.
        script = ["revstore_conformance.end_to_end", "run_script"]
        if wrapper is not None:
            script = [wrapper.__module__, wrapper.__name__]
        subject = msgspec.json.encode(self.subject).decode()
        with self._spawn([*script, subject, str(self.new_directory()), "[]"]) as child:
            output, _ = wait_for_child(child, time.monotonic)
        if child.returncode != 0:
            raise child_error(output)

    def scaled(self, full: int) -> int:
        """Return ``full``, or a fraction of it in a quick run."""
        return -(-full // QUICK_DIVISOR) if self.subject.quick else full

    def require(self, is_supported: bool, declaration: str) -> None:
        """Skip the check unless the plugin has the capability it needs."""
        if not is_supported:
            raise Unsupported(f"{self.plugin.name} declares: {declaration}")

    def new_directory(self) -> Path:
        path = next(self._directories)
        path.mkdir(parents=True)
        return path

    def child_command(self, task: ChildTask, directory: Path) -> list[str]:
        """Return the ``python -m`` arguments that run ``task``."""
        subject = msgspec.json.encode(self.subject).decode()
        function, args = task[0], json.dumps(task[1:])
        return [function.__module__, function.__name__, subject, str(directory), args]

    def run_child(self, task: ChildTask, directory: Path) -> None:
        """Run ``task`` to completion; a nonzero exit code fails the check."""
        with self._spawn(self.child_command(task, directory)) as child:
            output, _ = wait_for_child(child, partial(_disk_usage, directory))
        if child.returncode != 0:
            raise child_error(output)

    def kill_child(self, task: ChildTask, directory: Path, after: int) -> bytes:
        """Run ``task``, kill it once step ``after`` is acked, and return its output."""
        output = b""
        with self._spawn(self.child_command(task, directory)) as child:
            assert child.stdout is not None
            for line in child.stdout:
                if not re.fullmatch(r"[a-z]+ \d+\n", line):
                    raise child_error(line + child.stdout.read())
                output += line.encode()
                if last_step(line.encode(), "acked") >= after:
                    child.kill()
        assert last_step(output, "acked") >= after, "the child died unexpectedly"
        return output

    @classmethod
    def child_main(cls) -> None:
        """In a child process, call ``function(harness, directory, *args)``."""
        signal.alarm(CHILD_TIMEOUT_S)  # Never hang forever, even if orphaned.
        name, text, root, args = sys.argv[1:]
        subject = msgspec.json.decode(text, type=Subject)
        function = getattr(sys.modules["__main__"], name)
        try:
            is_generic = cls is PluginUnderTest
            harness = (subject.harness if is_generic else partial(cls, subject))(
                Path(root)
            )
            function(harness, Path(root), *json.loads(args))
        except Exception as exc:
            sys.exit(summarize(exc))

    def abandon(self) -> None:
        """Give up on a hung plugin without closing it, which could hang as well."""
        _hung_plugins.add((self.subject.module, self.subject.name))
        self._cleanups.clear()
        for child in self._children:
            child.kill()

    def close(self) -> None:
        for cleanup in self._cleanups:
            cleanup()

    def _spawn(self, arguments: list[str]) -> subprocess.Popen[str]:
        child = subprocess.Popen(
            [sys.executable, "-m", *arguments],
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            env=child_environment(),
        )
        self._children.append(child)
        return child


def _disk_usage(directory: Path) -> int:
    with suppress(OSError):  # The child may remove a file at any time.
        return sum(path.stat().st_size for path in directory.rglob("*"))
    return -1


def print_step(event: str, number: int) -> None:
    """Report a child's progress in a single system call, so the line is never torn."""
    os.write(1, f"{event} {number}\n".encode())


def last_step(output: bytes, event: str) -> int:
    """Return the highest step that a child reported for ``event``, or 0."""
    return max(map(int, re.findall(rf"{event} (\d+)\n", output.decode())), default=0)


def load_suite(kind: str) -> ModuleType:
    return import_module(f"revstore_conformance.{kind}.suite")


def collect_checks(*modules: ModuleType) -> list[Check]:
    """Return the modules' ``check_`` functions in definition order."""
    members = (member for module in modules for member in vars(module).items())
    return [function for name, function in members if name.startswith("check_")]


def short_name(check: Check) -> str:
    return check.__name__.removeprefix("check_")


def clause_texts(kind: str) -> dict[str, str]:
    """Return the clauses that apply to a plugin kind, keyed by number."""
    texts = clauses(import_module(f"revstore.interfaces.{kind}"))
    if kind == "consensus":
        return dict(sorted((texts | clauses(external_log)).items()))
    return texts | clauses(channel) | clauses(peers) if kind == "transport" else texts
