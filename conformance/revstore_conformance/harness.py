"""Finds and loads the plugin under test, and provides what its checks need."""

from __future__ import annotations

import hashlib
import json
import os
import re
import secrets
import shlex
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
from revstore.plugin.options import as_text, convert_options, mark_texts, redact_options
from revstore.plugin.scratch_stores import ADVICE, with_store
from revstore.redaction import REDACTED
from revstore_conformance.deadline import note_progress
from revstore_conformance.failures import NotRun, Unsupported, child_error, summarize
from revstore_conformance.first_look import FirstLook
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
QUICK_CALL_TIMEOUT_S = 4.0
_hung_plugins: set[tuple[str, str]] = set()
_first_looks: dict[tuple[object, str], FirstLook] = {}
"""By factory and options, since a worker runs many checks on one plugin."""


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
    call_timeout_s: float = 0.0
    """The time that one call may take; 0 for the default."""

    def stretch(self, limit_s: float) -> float:
        """Return a time limit, lengthened in proportion to ``call_timeout_s``."""
        return limit_s * max(1.0, self.call_timeout_s / QUICK_CALL_TIMEOUT_S)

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
        for key, value in sorted(options.items()):
            text = f"{key}={as_text(value)}"
            parts += ["--option", text if value == REDACTED else shlex.quote(text)]
        parts += [f"--call-timeout {self.call_timeout_s:g}"] * bool(self.call_timeout_s)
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


class _Handover(msgspec.Struct, frozen=True):
    """What a child process needs to see the plugin as its parent does."""

    subject: Subject
    salt: str
    capabilities: Any
    is_remote: bool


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
        timeout_s = subject.call_timeout_s or timeout_s
        self.call_timeout_s = max(timeout_s, self.call_timeout_s_min)
        self.is_remote = False
        """True if the plugin keeps its data outside the directory that it is given."""
        self._root = root
        self._salt = secrets.token_hex(8)
        self._directories = (root / f"store-{number}" for number in count(1))
        self._children: list[subprocess.Popen[str]] = []
        self._cleanups: list[Callable[[], None]] = []

    @staticmethod
    def share(subject: Subject) -> AbstractContextManager[dict[str, str]]:
        """Start what all of a run's workers need; yield environment variables for them."""
        return nullcontext({})

    def plugin_options(self) -> Any:
        return self._options_at(self._root)

    def _options_at(self, directory: Path) -> Any:
        options = {**small_options(self.plugin), **self.subject.options}
        options = self.locate(options | self.forced_options, directory)
        owner = f"{self.subject.kind} {self.subject.name!r}"
        return convert_options(self.plugin.options, mark_texts(options), owner)

    def locate(self, options: Mapping[str, Any], directory: Path) -> dict[str, Any]:
        """Give the store in ``directory`` its own name, which no other run uses."""
        place = self._salt.encode() + os.fsencode(directory.resolve())
        name = f"conformance{hashlib.sha256(place).hexdigest()[:16]}"
        return with_store(options, name)

    def member_options(self, directory: Path) -> dict[str, Any]:
        """Return a real member's options: the user's, and the location of its store."""
        small = small_options(self.plugin) if self.is_remote else {}
        located = self.locate(small, directory)
        options = {key: value for key, value in located.items() if value != small[key]}
        return options | self.locate(self.subject.options, directory)

    def instantiate(self, *args: object) -> Any:
        # A backend or a log takes its directory first.
        if args and isinstance(args[0], Path):
            options = self._options_at(args[0])
        else:
            options = self.plugin_options()
        return recordable(self.plugin.factory(*args, options))

    def prepare(self) -> None:
        """Find out what a check needs to know about the plugin. It has a time limit."""

    def take_first_look(self, look_at: Callable[..., FirstLook]) -> None:
        """Prepare for a backend or a log. Raises NotRun if its stores are all one."""
        key = self.plugin.factory, repr(self.subject.options)
        if key not in _first_looks:
            places = self.new_directory(), self.new_directory()
            _first_looks[key] = look_at(self.instantiate, *places)
        look = _first_looks[key]
        self.capabilities = look.capabilities or self.capabilities
        options = {**small_options(self.plugin), **self.subject.options}
        self.is_remote = look.is_remote or with_store(options, "") != options
        # Without options, only a bug can make a plugin find old data.
        if look.is_shared and self.plugin.options.__struct_fields__:
            raise NotRun(f"a new directory does not give an empty store; {ADVICE}")

    def require_files(self) -> None:
        """Stop a check that copies, damages, limits or traces the plugin's files."""
        if self.is_remote:
            raise NotRun(
                f"{self.plugin.name} keeps its data outside its directory, where the "
                "suite can neither see nor damage it"
            )

    @property
    def child_timeout_s(self) -> int:
        return round(self.subject.stretch(CHILD_TIMEOUT_S))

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
        arguments = [self._handover(), str(self.new_directory()), "[]"]
        with self._spawn([*script, *arguments]) as child:
            output, _ = wait_for_child(child, time.monotonic, self.child_timeout_s)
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
        state = self._handover()
        function, args = task[0], json.dumps(task[1:])
        return [function.__module__, function.__name__, state, str(directory), args]

    def run_child(self, task: ChildTask, directory: Path) -> None:
        """Run ``task`` to completion; a nonzero exit code fails the check."""
        with self._spawn(self.child_command(task, directory)) as child:
            # A remote plugin's work leaves no trace here, so only the child's limit holds.
            progress = (
                time.monotonic if self.is_remote else partial(_changes, directory)
            )
            output, _ = wait_for_child(child, progress, self.child_timeout_s)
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
                note_progress()
                if last_step(line.encode(), "acked") >= after:
                    child.kill()
        assert last_step(output, "acked") >= after, "the child died unexpectedly"
        return output

    @classmethod
    def child_main(cls) -> None:
        """In a child process, call ``function(harness, directory, *args)``."""
        name, text, root, args = sys.argv[1:]
        state = msgspec.json.decode(text, type=_Handover)
        subject = state.subject
        # Never hang forever, even if orphaned.
        signal.alarm(round(subject.stretch(CHILD_TIMEOUT_S)))
        function = getattr(sys.modules["__main__"], name)
        try:
            is_generic = cls is PluginUnderTest
            harness = (subject.harness if is_generic else partial(cls, subject))(
                Path(root)
            )
            harness._take_over(state)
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

    def _handover(self) -> str:
        state = _Handover(self.subject, self._salt, self.capabilities, self.is_remote)
        return msgspec.json.encode(state, enc_hook=str).decode()

    def _take_over(self, state: _Handover) -> None:
        self._salt = state.salt
        self.is_remote = state.is_remote
        if self.capabilities is not None:
            model = type(self.capabilities)
            self.capabilities = msgspec.convert(state.capabilities, model)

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


def _changes(directory: Path) -> int:
    """Return a number that changes whenever a file does."""
    with suppress(OSError):  # The child may remove a file at any time.
        statuses = map(Path.stat, directory.rglob("*"))
        return sum(status.st_size + status.st_mtime_ns for status in statuses)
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
