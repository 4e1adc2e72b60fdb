"""Rendered values in ``revstore ctl``."""

import gzip
import json
import sys

import pytest

from revstore_commands.render.kubernetes.checks import UNREADABLE
from tests.support.process import run_command
from tests.support.stores.kubernetes_values import (
    PASSWORD,
    SECRET_KEY,
    config_map,
    leaks,
    secret_forms,
)

pytestmark = pytest.mark.slow

KEY = SECRET_KEY.decode()
YAML = """\
apiVersion: v1
data:
  mode: production
kind: ConfigMap
metadata:
  name: settings
  namespace: shop
"""


@pytest.fixture
def ctl(cli, revstore_url):
    return cli.ctl(revstore_url)


def test_changes_are_shown_as_yaml(ctl, own_store):
    """History, diff and the previews compare the rendered texts."""
    first = own_store.put("map", config_map(b"staging")).revision
    own_store.put("map", config_map(b"production"))
    change = "-  mode: staging\n+  mode: production\n kind: ConfigMap\n"
    assert change in ctl.out("history map --diff")
    assert change in ctl.out(f"diff map --from {first}")
    assert "+  mode: staging" in ctl.out(f"revert map --to-revision {first} --dry-run")
    assert "data: mode: staging kind: ConfigMap" in ctl.out("history map")


def test_the_history_table_says_what_changed(ctl, own_store):
    """JSON without hidden parts is shown as it is stored."""
    for mode in (b"staging", b"production"):
        own_store.put("map", config_map(mode))
    assert (
        ctl.out("history map --limit 1").split("\n")[1].endswith(" +mode: production")
    )
    for generation, spec in enumerate([{"a": 1, "b": 1}, {"a": 2}]):
        metadata = {"generation": generation, "managedFields": []}
        header = {"apiVersion": "a/v1", "kind": "A"}
        own_store.put("managed", json.dumps(header | {"metadata": metadata, "s": spec}))
        own_store.put("plain", json.dumps(header | spec))
    assert "  -b: 1 +a: 2 +generation: 1\n" in ctl.out("history managed")
    assert '{"apiVersion": "a/v1", "kind": "A", "a": 2}\n' in ctl.out("history plain")


def test_get_and_watch_render_by_a_flag(ctl, own_store):
    """Without it they print the bytes; JSON keeps its fields, and gains one."""
    value = config_map(b"production")
    first = own_store.put("map", value).revision
    own_store.put("plain", "text")
    watch = f"watch map --rev {first} --events 1"
    assert ctl.out("get map") == f"map\n{value.decode()}\n"
    assert ctl.out(watch) == f"PUT\nmap\n{value.decode()}\n"
    assert ctl.out("get '' --prefix --render") == f"map\n{YAML}plain\ntext\n"
    assert ctl.out(f"{watch} --render") == f"PUT\nmap\n{YAML}"
    assert "mode: production kind" in ctl.out("get map --render -w table")
    added = {"text": YAML, "format": "kubernetes", "is_cut": False, "has_hidden": False}
    (plain,), (rendered,) = (
        ctl.json(f"get map {f}")["pairs"] for f in ("", "--render")
    )
    assert "rendered" not in plain
    assert rendered == plain | {"rendered": added}
    assert ctl.json(f"{watch} --render") == ctl.json(watch) | {"rendered": added}


@pytest.mark.parametrize("form", ["protobuf", "json"])
def test_no_command_shows_a_secret_unasked(form, ctl, own_store):
    """Each shows it with --reveal."""
    short = b'{"kind":"Secret","data":{"a":"%s"}}'
    values = [
        short % password if form == "json" else secret_forms(password)[form]
        for password in (PASSWORD, b"hunter2-changed")
    ]
    first, _ = (own_store.put(KEY, value).revision for value in values)
    for line in (
        f"history {KEY}",
        f"history {KEY} --diff",
        f"diff {KEY} --from {first}",
        f"get {KEY} --render",
        f"get {KEY} --render -w table",
        f"watch {KEY} --render --prev-kv --rev {first} --events 2",
        f"revert {KEY} --to-revision {first} --dry-run",
        f"copy {KEY} other --dry-run",
        f"move {KEY} other --dry-run",
    ):
        code, hidden, errors = ctl.run(line)
        # The short JSON has no apiVersion, so writing it back draws an objection.
        objects = form == "json" and line.startswith("revert")
        assert (code, errors) == (0, f"warning: '{KEY}': {UNREADABLE}\n" * objects), (
            line
        )
        assert "(hidden" in hidden, line
        assert not leaks(hidden), line
        assert leaks(ctl.run(f"{line} --reveal")[1]), line


def test_rendered_text_is_escaped_in_a_terminal(ctl, own_store, monkeypatch):
    """Unpacked content cannot send control sequences."""
    first = own_store.put("a", gzip.compress("\x1b]0;x\x07\u202e".encode())).revision
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    watch = f"watch a --render --rev {first} --events 1"
    for line in ("get a --render", watch, "history a", "history a --diff"):
        assert r"\x1b]0;x\x07\xe2\x80\xae" in ctl.out(line), line


def test_a_cut_value_says_so(ctl, own_store):
    """The note follows the text."""
    own_store.put("a", json.dumps([0] * 60_000))
    assert ctl.out("get a --render").endswith("  0,\n(the value is cut here)\n")


def test_plain_commands_import_no_renderer(own_store, revstore_url):
    """Neither the help nor a plain get pays for rendering."""
    own_store.put("a", "[1]")
    program = f"""
import sys
from revstore.cli.main import main
assert main(["ctl", "--help"]) == 0
assert main(["ctl", "get", "a", "--endpoints", "{revstore_url}"]) == 0
print([name for name in sys.modules if "render" in name and "revstore" in name])
"""
    assert run_command(sys.executable, "-c", program).endswith("a\n[1]\n[]\n")
