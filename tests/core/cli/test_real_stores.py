"""Commands that make throwaway stores keep away from the store of a server's settings."""

from contextlib import contextmanager
from pathlib import Path

import pytest
from msgspec.structs import replace

from revstore.cli.plugin_options import GivenOptions
from revstore.plugin import PluginManager
from revstore.plugin.scratch_stores import fixed_places
from revstore_commands.demo import command as demo
from tests.core.cli.option_forms import give
from tests.support.plugins import outside_plugins
from tests.support.plugins.distributions import site  # noqa: F401 - a fixture

SERVER_FORMS = ("variable", "file", "file in a variable")


@pytest.fixture
def _outside(site):  # noqa: F811 - the fixture
    site.distribution("outside", {"outside": outside_plugins.__name__})


@pytest.mark.parametrize(
    ("declared", "options", "expected"),
    [
        ({}, {"engine": "lmdb", "port": 1, "table": {"size": 1}}, []),
        ({}, {"location": "a", "engine": "s3://b"}, ["location", "engine"]),
        ({}, {"inner": {"db-path": "a"}, "hosts": ["b"]}, ["inner", "hosts"]),
        ({}, {"url": "s3://a", "inner": {"name": "{store}"}}, []),
        ({"engine": "{store}"}, {"location": "a"}, []),
        ({"engine": "{store}"}, {"engine": "a"}, ["engine"]),
    ],
)
def test_options_that_name_a_place(declared, options, expected):
    """The plugin's own declaration counts, or else the name and the value."""
    plugin = replace(outside_plugins.BACKEND, small_options=declared)
    assert fixed_places(plugin, options) == expected


@pytest.mark.usefixtures("_outside")
@pytest.mark.parametrize("form", SERVER_FORMS)
@pytest.mark.parametrize(
    ("kind", "command"),
    [
        ("wal", "plugins doctor outside"),
        ("backend", "plugins doctor outside"),
        (
            "wal",
            "conformance run wal:outside --check w04_append_replaces_later_entries",
        ),
        ("backend", "conformance run backend:outside --check longest_key"),
        ("wal", "bench compare --wal outside --minutes 0.01"),
        ("backend", "bench compare outside --minutes 0.01"),
        ("backend", "demo --backends outside"),
    ],
)
def test_configured_place_stays_empty(cli, monkeypatch, kind, command, form):
    """A member would refuse what a test leaves there. Only doctor still succeeds."""
    monkeypatch.setattr(demo, "_run", None)  # A demo that starts would never end.
    place = Path("real").absolute()
    flags = give(form, monkeypatch, kind, "outside", "location", str(place))
    code, out, err = cli.run(f"{command} {flags}")
    assert not place.exists()
    assert "give it with --set" in out + err
    assert (code == 0) == ("doctor" in command)


@pytest.mark.usefixtures("_outside")
@pytest.mark.parametrize(
    ("form", "name"), [("flag with kind", "a"), ("file", "{store}")]
)
def test_place_for_tests_is_used(cli, monkeypatch, form, name):
    """Neither a flag nor the placeholder comes from a server's settings."""
    place = Path("tests").absolute()
    flags = give(form, monkeypatch, "wal", "outside", "location", f"{place}/{name}")
    code, out, _ = cli.run(f"plugins doctor outside {flags}")
    assert (code, "skip" in out) == (0, False)
    assert any(place.iterdir())


def test_server_names_no_store_in_an_external_log():
    """The suite and the benchmarks name their own, in the same service."""
    environ = {"REVSTORE_SET_POSTGRES_STORE": "real", "REVSTORE_SET_POSTGRES_URL": "u"}
    assert GivenOptions(environ=environ).of("consensus", "postgres") == {"url": "u"}


@pytest.mark.parametrize("form", SERVER_FORMS)
def test_demo_keeps_to_its_temporary_service(cli, monkeypatch, form):
    """Otherwise its members would join the real store, and write samples to it."""
    real, temporary = (f"postgresql://127.0.0.1:1/{name}" for name in ("real", "demo"))
    plugins, environments = PluginManager(), []

    @contextmanager
    def start(directory):
        yield {"url": temporary}

    async def run(members, *_):
        environments.extend(member._environment for member in members)

    driver = replace(demo.find_driver(plugins, "postgres"), temporary=start)
    monkeypatch.setattr(demo, "find_driver", lambda *_: driver)
    monkeypatch.setattr(demo, "_run", run)
    flags = give(form, monkeypatch, "consensus", "postgres", "url", real)
    code, _, err = cli.run(f"demo --consensus postgres --port 12379 {flags}")
    assert code == 0, err
    assert {each["REVSTORE_SET_POSTGRES_URL"] for each in environments} == {temporary}
    assert not any("REVSTORE_CONFIG" in each for each in environments)
    assert "ignores postgres.url" in err
