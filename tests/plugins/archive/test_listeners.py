"""The listener hook, with the change feed from its documentation."""

import re
from random import Random
from types import SimpleNamespace

import pytest

import revstore
from revstore.errors import ConfigError, UsageError
from revstore.interfaces.listener import Listener
from revstore.plugin.listeners import listener_plugins, make_listeners
from revstore.types import Entry
from revstore_member.replica.member_state import ApplyProgress, ConsensusView, Lifecycle
from revstore_member.replica.storage.listeners import Listeners
from revstore_member.server.config.load import load_config
from revstore_member.server.config.parser import parse_flags
from tests.support.manual import section
from tests.support.plugins.distributions import site  # noqa: F401 - a fixture


@pytest.fixture
def change_feed(site):  # noqa: F811 - the fixture
    text = section("plugins/listeners.md", "Follow the requests")
    (example,) = re.findall(r"```python\n(.*?)```", text, re.DOTALL)
    site.module("fake_feed", example)
    site.module("fake_broken", "raise RuntimeError('broken')")
    entries = {"feed": "fake_feed", "broken": "fake_broken"}
    site.distribution("feeds", entries, "revstore.listeners")
    listener_plugins.cache_clear()
    yield
    listener_plugins.cache_clear()


def test_documented_change_feed(change_feed, tmp_path, caplog):
    """The example sees each request in order, even beside a broken plugin."""
    with revstore.open(":memory:", change_feed=tmp_path / "feed") as store:
        store.put("a", "1")
        store.delete("a")
    text = (tmp_path / "feed").read_text()
    lines = [line.partition(" ")[2] for line in text.splitlines(True)]
    assert lines[0].startswith("cluster_member_attr_set")
    assert lines[1:] == ['put { key: "a" value: "1" }\n', 'delete_range { key: "a" }\n']
    assert "cannot load the listener from feeds 1.0" in caplog.text


def test_flags_come_from_every_source(change_feed, tmp_path):
    """A plugin's flag works on the command line, in the environment and in files."""
    (tmp_path / "a.toml").write_text('[server]\nchange_feed = "x"\n')
    (tmp_path / "a.yaml").write_text("change-feed: x\n")
    (tmp_path / "b.yaml").write_text("name: b\n")
    for arguments, environ in [
        (["--change-feed", "x"], {"REVSTORE_CHANGE_FEED": "overridden"}),
        ([], {"REVSTORE_CHANGE_FEED": "x"}),
        ([f"--config={tmp_path}/a.toml"], {}),
        ([f"--config-file={tmp_path}/a.yaml"], {}),
        ([f"--config-file={tmp_path}/b.yaml", "--change-feed=x"], {}),
    ]:
        loaded = load_config(parse_flags(arguments), environ)
        assert (loaded.listener_flags, loaded.warnings) == ({"change-feed": "x"}, [])
    with pytest.raises(UsageError, match="did you mean --change-feed"):
        parse_flags(["--chnage-feed=x"])


def test_secondary_flag_needs_the_main_one():
    """A flag of a plugin that is not enabled is an error, unless it was switched off."""
    with pytest.raises(ConfigError, match="archive-retention has no effect without"):
        make_listeners({"archive-retention": "7d"})
    assert not make_listeners({"archive": "", "archive-retention": "7d"})


class Recorder(Listener):
    def __init__(self):
        self.batches = []

    def on_committed(self, batch):
        self.batches.append(batch)
        raise RuntimeError("must not stop the delivery")


@pytest.mark.parametrize("seed", range(10))
def test_batches_end_at_the_applied_entry(seed):
    """Batches are consecutive and omit only the entries that a snapshot replaced."""
    random = Random(seed)
    store = SimpleNamespace(applied_term=1, revision=1)
    view, progress = ConsensusView(term=2, commit=0), ApplyProgress(0)
    listeners = Listeners(
        clock=None,
        store=store,
        lifecycle=Lifecycle(),
        view=view,
        progress=progress,
        purgeable=int,
    )
    recorder, commit, own = Recorder(), 0, set()
    listeners.attached.append(recorder)
    applied_since_snapshot = []
    for _ in range(60):
        action = random.random()
        if action < 0.4:
            first, commit = commit + 1, commit + random.randint(1, 5)
            view.is_leader, since = random.random() < 0.8, random.randint(0, commit)
            entries = [Entry(1 + (i >= since), i) for i in range(first, commit + 1)]
            own.update(e.index for e in entries if e.term == 2 and view.is_leader)
            listeners.on_committed(entries)
        elif action < 0.7:
            first = progress.applied + 1
            progress.applied = random.randint(progress.applied, commit)
            applied_since_snapshot += range(first, progress.applied + 1)
        elif action < 0.8:
            progress.applied = commit = commit + random.randint(1, 9)
            applied_since_snapshot = []
        else:
            listeners.deliver()
    listeners.deliver()
    delivered = []
    for batch in recorder.batches:
        indexes = [entry.index for entry in batch.entries]
        end = batch.end.index + 1
        assert indexes == list(range(end - len(batch.times_us), end))
        assert own.issuperset(indexes[batch.late_count :])
        assert not batch.late_count or not own.issuperset(range(end - 1, commit + 1))
        delivered += indexes
    assert delivered == sorted(set(delivered))
    assert set(applied_since_snapshot) <= set(delivered)
    assert recorder.batches[-1].end.index == progress.applied
