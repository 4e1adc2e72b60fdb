"""The suite judges a plugin as a member finds it, and blames the right cause."""

import threading
from contextlib import suppress

import pytest
from msgspec.structs import replace

import revstore
from revstore.errors import ConfigError
from revstore.plugin import PluginManager
from revstore_conformance import deadline
from revstore_conformance.checks import run_check
from revstore_conformance.deadline import run_with_deadline
from revstore_conformance.harness import Subject
from revstore_conformance.verdict import Verdict
from tests.support.plugins import outside_plugins

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def forget_hangs(monkeypatch):
    """A hang shortens the time limit of a plugin's later checks."""
    monkeypatch.setattr("revstore_conformance.harness._hung_plugins", set())


def run(root, check, kind="backend", call_timeout_s=0.0, **options):
    subject = Subject(
        kind=kind,
        module=outside_plugins.__name__,
        name="outside",
        options=options,
        quick=True,
        call_timeout_s=call_timeout_s,
    )
    with subject.harness(root / check) as harness:
        return run_check(subject.checks()[check], harness)


def open_member(directory, kind, location):
    plugins = PluginManager()
    plugins.register(
        outside_plugins.BACKEND if kind == "backend" else outside_plugins.LOG
    )
    settings = {kind: "outside", f"{kind}_options": {"location": str(location)}}
    return revstore.open(directory, plugins=plugins, **settings)


def contents(directory):
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}


@pytest.mark.parametrize(
    ("engine", "check", "verdict"),
    [
        ("lmdb", "damage_is_detected", Verdict.UNSUPPORTED),
        ("rocksdb", "damage_is_detected", Verdict.PASS),
        ("memory", "power_cut_sync", Verdict.UNSUPPORTED),
        ("memory", "fork", Verdict.PASS),
    ],
)
def test_capabilities_are_the_opened_backends(tmp_path, engine, check, verdict):
    """The descriptor has LMDB's, whichever engine the options choose."""
    outcome = run(tmp_path, check, engine=engine)
    assert outcome.verdict is verdict, outcome


@pytest.mark.parametrize(
    ("kind", "check", "verdict"),
    [
        ("backend", "kill_while_writing_sync", Verdict.PASS),
        ("backend", "works_in_a_member", Verdict.PASS),
        ("backend", "power_cut_sync", Verdict.NOT_RUN),
        ("backend", "incomplete_files_are_refused", Verdict.NOT_RUN),
        ("wal", "w04_append_replaces_later_entries", Verdict.PASS),
        ("wal", "w07_corruption_is_reported", Verdict.NOT_RUN),
    ],
)
def test_remote_engine_gets_a_location_for_each_store(tmp_path, kind, check, verdict):
    """Child processes and members find it too; checks of files do not run."""
    outcome = run(tmp_path, check, kind, location=f"{tmp_path}/remote/{{store}}")
    assert outcome.verdict is verdict, outcome
    assert verdict is Verdict.PASS or "outside its directory" in outcome.reason


@pytest.mark.parametrize(
    ("kind", "check"),
    [("backend", "longest_key"), ("wal", "w04_append_replaces_later_entries")],
)
@pytest.mark.parametrize("is_used", [False, True])
def test_one_location_for_all_stores_is_explained(tmp_path, kind, check, is_used):
    """No check runs there, so a member's store keeps its data."""
    location = tmp_path / "remote"
    if is_used:
        with open_member(tmp_path / "member", kind, location) as store:
            store.put("key", "value")
    outcome = run(tmp_path, check, kind, location=str(location))
    assert outcome.verdict is Verdict.NOT_RUN
    assert "{store}" in outcome.reason
    if is_used:
        with open_member(tmp_path / "member", kind, location) as store:
            assert store.get("key").value == b"value"


@pytest.mark.parametrize("kind", ["backend", "wal"])
@pytest.mark.parametrize("is_running", [False, True])
def test_new_member_on_a_used_store(tmp_path, kind, is_running):
    """It is told which options to change, and the owner keeps its data."""
    location = tmp_path / "remote"
    with open_member(tmp_path / "first", kind, location) as store:
        store.put("key", "value")
        if not is_running:
            store.close()
        with pytest.raises(ConfigError, match=f"options of {kind} 'outside' point to"):
            open_member(tmp_path / "second", kind, location)
    with open_member(tmp_path / "first", kind, location) as store:
        assert store.get("key").value == b"value"


def test_log_must_agree_with_its_descriptor_on_persistence(tmp_path):
    """A member reads that one capability from both."""
    subject = Subject(kind="wal", module=outside_plugins.__name__, name="outside")
    (check,) = [c for name, c in subject.checks().items() if "works_in" in name]
    with subject.harness(tmp_path) as harness:
        declared = replace(harness.capabilities, persistent=False)
        harness.plugin = replace(harness.plugin, capabilities=declared)
        assert "unlike its descriptor" in run_check(check, harness).explanation.found


def test_slow_call_can_be_given_time(tmp_path):
    """The report says how, and a hang does not shorten the limit that was set."""
    outside_plugins.MAY_RETURN.clear()
    try:
        late = run(tmp_path, "longest_key", call_timeout_s=0.05, waits=True)
    finally:
        outside_plugins.MAY_RETURN.set()
    assert late.verdict is Verdict.FAIL
    assert "raise --call-timeout" in late.explanation.cause
    assert "--call-timeout 0.05" in late.explanation.replay
    module = outside_plugins.__name__
    patient = Subject(kind="backend", module=module, name="outside", call_timeout_s=600)
    harness = patient.harness(tmp_path)
    assert harness.child_timeout_s > harness.call_timeout_s == 600


def test_many_slow_calls_are_not_one_hung_call(monkeypatch):
    """Each call of a loop has the whole time limit. Here it lasts for three samples."""
    sampled = threading.Barrier(2)
    suite = {"__name__": "revstore_conformance.fake"}
    exec("def check(call):\n    for _ in range(100): call()", suite)

    def call():
        for _ in range(3):
            sampled.wait()

    def is_busy():
        with suppress(threading.BrokenBarrierError):
            sampled.wait()
        return False

    def check():
        suite["check"](call)
        sampled.abort()

    monkeypatch.setattr(deadline, "is_busy", is_busy)
    assert run_with_deadline(check, 0.02) is None
