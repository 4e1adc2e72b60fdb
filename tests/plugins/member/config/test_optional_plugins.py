"""Policies, authenticators and layers are enabled by configuration alone."""

from __future__ import annotations

import json

import pytest

from revstore.errors import UsageError
from revstore.plugin.kinds import OPTIONAL_KINDS
from revstore_library.embedded.settings import make_settings
from revstore_member.replica.settings import PluginChoice
from revstore_member.server.config.load import ConfigProblems
from revstore_member.server.member_settings import member_settings
from tests.support.cli import cli
from tests.support.config import load
from tests.support.plugins.distributions import site

__all__ = ["cli", "site"]

PLUGIN = """
    import msgspec
    from revstore.errors import ConfigError
    from revstore.hookspecs import {0}Plugin, hookimpl

    class Options(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
        word: str = ""

    def make(options):
        if options.word:
            raise ConfigError("mine needs another word")
        {2}

    @hookimpl
    def revstore_register_{1}(register):
        register({0}Plugin(
            name="mine", summary="Mine.", options=Options, factory=make, api_version=2
        ))
"""


def install(site, kind, body='raise ConfigError("mine needs a word")'):
    site.plugin("mine", PLUGIN.format(kind.capitalize(), kind, body))


def enabled(loaded):
    settings = member_settings(loaded)
    return [
        *settings.policies,
        *settings.layers,
        *filter(None, [settings.authenticator]),
    ]


@pytest.mark.parametrize("kind", OPTIONAL_KINDS)
def test_every_form_enables_and_configures(site, tmp_path, kind):
    """Flags, variables and a file do the same; a table alone only warns."""
    install(site, kind)
    file = tmp_path / "server.toml"
    table = f'[{kind}.mine]\nword = "w"\n'
    file.write_text(table)
    assert enabled(load()) == enabled(load(file=file)) == []
    assert "is not in use" in load(file=file).warnings[0]
    file.write_text(f'[server]\n{kind} = "mine"\n{table}')
    environ = {f"REVSTORE_{kind.upper()}": "mine", "REVSTORE_SET_MINE_WORD": "w"}
    for loaded in (
        load(f"--{kind}=mine", "--set=mine.word=w"),
        load(f"--{kind}=MINE", f"--set={kind}.mine.word=w"),
        load(environ=environ),
        load(file=file),
    ):
        assert enabled(loaded) == [PluginChoice("mine", {"word": "w"})]


@pytest.mark.parametrize("kind", ["policy", "layer"])
def test_lists_keep_their_order_and_have_no_repeats(kind):
    """Each plugin gets only its own options."""
    loaded = load(f"--{kind}=b,a", "--set=a.word=w")
    assert enabled(loaded) == [PluginChoice("b"), PluginChoice("a", {"word": "w"})]
    with pytest.raises(ConfigProblems, match="names a plugin twice"):
        load(f"--{kind}=a,a")


@pytest.mark.parametrize("kind", ["policy", "layer"])
def test_misplaced_protection_stops_the_start(tmp_path, kind):
    """A key at the end of a TOML file is in the last table."""
    file = tmp_path / "server.toml"
    file.write_text(f'[{kind}.mine]\nword = "w"\n{kind} = ["mine"]\n')
    assert "move it under [server]" in "".join(load(file=file).unsafe)
    misspelled = {f"REVSTORE_{kind.upper()}S": "mine"}
    assert load(environ=misspelled).unsafe
    assert not load(f"--{kind}=mine,other", environ=misspelled).unsafe


@pytest.mark.parametrize(
    ("kind", "field"), [("policy", "policies"), ("layer", "layers")]
)
def test_keywords_of_open(tmp_path, kind, field):
    """They override the file's list, and add to its options."""
    file = tmp_path / "server.toml"
    file.write_text(f'[server]\n{kind} = "a"\n[{kind}.a]\nx = 1\n')

    def choices(given):
        settings = make_settings(tmp_path / "data", config=file, **{kind: given})
        return [(choice.name, choice.options) for choice in getattr(settings, field)]

    assert choices(None) == [("a", {"x": 1})]
    assert choices("b,a") == choices(("b", "a")) == [("b", {}), ("a", {"x": 1})]
    assert choices({"a": {"y": 2}}) == [("a", {"x": 1, "y": 2})]
    for wrong in (1, [1], {"key_file": "k"}, ["a", "a"]):
        with pytest.raises(UsageError, match=f"^{kind} "):
            choices(wrong)


@pytest.mark.parametrize("kind", OPTIONAL_KINDS)
def test_listed_and_healthy_without_its_options(site, cli, kind):
    """Only the user knows them."""
    install(site, kind)
    (report,) = [
        r for r in json.loads(cli.out("plugins list --json")) if r["name"] == "mine"
    ]
    assert (report["kind"], report["status"]) == (kind, "ok")
    assert "word (str)" in cli.out("plugins show mine")
    assert cli.out("plugins doctor mine") == f"ok    {kind} mine\n"


@pytest.mark.parametrize("kind", OPTIONAL_KINDS)
@pytest.mark.parametrize("body", ["import no_such_driver", "return object()"])
def test_doctor_fails_a_broken_factory(site, cli, kind, body):
    """A server would not start with it."""
    install(site, kind, body)
    code, out, _ = cli.run("plugins doctor mine")
    assert (code, out.splitlines()[0]) == (1, f"FAIL  {kind} mine")


def test_config_check_asks_the_authenticator(site, cli, tmp_path):
    """Its factory knows which options it needs."""
    install(site, "authenticator")
    (tmp_path / "server.toml").write_text('[server]\nauthenticator = "mine"\n')
    code, out, err = cli.run(f"config check {tmp_path}/server.toml")
    assert code
    assert "mine needs a word" in out + err


@pytest.mark.parametrize("source", ["import no_such_driver", "", "1 / 0"])
def test_doctor_fails_a_broken_listener(site, cli, source):
    """It is listed too, beside the one that works."""
    site.module("fake_feed", source)
    site.distribution("dist-feed", {"feed": "fake_feed"}, "revstore.listeners")
    reports = json.loads(cli.out("plugins list --json"))
    listeners = {r["name"]: r["status"] for r in reports if r["kind"] == "listener"}
    assert listeners == {"archive": "ok", "feed": "broken"}
    code, out, _ = cli.run("plugins doctor feed")
    assert code == 1
    assert "dist-feed" in out
