"""The renderer hook: its example, bad renderers, and the bounds on output."""

import gzip
import json
import re
import struct
from concurrent.futures import ThreadPoolExecutor

import pytest

from revstore.hookspecs import RendererPlugin
from revstore_commands.ctl import render_process, renderers, rendering
from revstore_commands.ctl.render_process import Reply
from revstore_commands.ctl.rendering import diff_values, render
from tests.support.repository import REPOSITORY
from tests.support.stores.kubernetes_values import (
    PASSWORD,
    config_map,
    envelope,
    field,
    secret_forms,
)

pytestmark = pytest.mark.slow

PAGE = REPOSITORY / "docs/inspecting.md"
GROUP = "revstore.renderers"
HEX = ("00000000  ff 00", "hex", False, False)
PLUGIN = """
import os, re, sys, threading
from revstore.hookspecs import RendererPlugin, Rendering, hookimpl

def render(key, value, reveal):
    {body}

@hookimpl
def revstore_register_renderer(register):
    register(RendererPlugin(name="mine", target={target!r}))
"""


@pytest.fixture
def install(fresh_renderers):
    """A function that installs a renderer for all values."""

    def install(body, target="fake_mine:render"):
        fresh_renderers.module("fake_mine", PLUGIN.format(body=body, target=target))
        fresh_renderers.distribution("mine", {"mine": "fake_mine"}, GROUP)

    return install


def test_documented_renderer(fresh_renderers, capsys):
    """The example works, inside gzip too, and beside broken plugins."""
    (example,) = re.findall(r"```python\n(.*?)```", PAGE.read_text(), re.DOTALL)
    modules = {
        "fake_point": example,
        "fake_broken": "raise RuntimeError",
        "fake_mistyped": example.replace('(b"PT1",)', "[1]"),
    }
    for name, source in modules.items():
        fresh_renderers.module(name, source)
    fresh_renderers.distribution("points", {name: name for name in modules}, GROUP)
    old, new = (b"PT1" + struct.pack(">ii", 1, y) for y in (-2, 3))
    assert render(b"", old) == ("x: 1\ny: -2", "point", False, False)
    assert render(b"", gzip.compress(old)).format == "gzip, point"
    assert diff_values(old, new)[1:] == [" x: 1", "-y: -2", "+y: 3"]
    assert render(b"", b"PT1") is None
    assert capsys.readouterr().err.count("cannot load renderers from points") == 2


@pytest.mark.parametrize(
    "body",
    [
        "raise ValueError('\\x1b[2J')",
        "sys.exit(1)",
        "os._exit(1)",
        "return 'text'",
        "return Rendering(7)",
        "return Rendering('a', hidden=7)",
        "return Rendering('\\ud800')",
        "threading.Event().wait()",
        "re.match('(a*)*b', 'a' * 99)",
    ],
)
def test_a_bad_renderer_falls_back(body, install, monkeypatch, capsys):
    """Binary is shown in hex and text as it is; other renderers work; one warning."""
    install(body)
    with monkeypatch.context() as patch:
        patch.setattr(renderers, "OVERRUN_S", 0.5)
        assert render(b"", b"\xff\0") == HEX
        assert render(b"", b"text") is None
        assert render(b"", b"[1]").format == "json"
    (warning,) = capsys.readouterr().err.splitlines()
    assert warning.startswith("warning: the renderer 'mine' failed: ")
    assert warning.isprintable()


@pytest.mark.parametrize("source", ["import absent", "while True: pass"])
def test_a_target_that_cannot_be_imported(source, install, site):
    """An import that fails or hangs is a failure like any other."""
    limit = f"import {render_process.__name__} as m; m.IMPORT_S_MAX = 0.3; m.serve()"
    site.module("fake_target", source)
    install("pass", "fake_target:render")
    with pytest.MonkeyPatch.context() as patch:
        start = render_process._START.replace("m.serve()", limit)
        patch.setattr(render_process, "_START", start)
        assert render(b"", b"\xff\0") == HEX


def test_a_renderer_cannot_print(install, capfd):
    """Its output reaches neither the terminal nor the pipe for replies."""
    install("os.write(1, b'a'); os.write(2, b'b'); return Rendering(sys.stdin.read())")
    assert render(b"", b"a") == ("", "mine", False, False)
    assert capfd.readouterr() == ("", "")


@pytest.mark.parametrize("cost_s", [0.005, 0.05, 1.9])
def test_many_slow_calls_are_bounded_together(cost_s):
    """10,000 slow values take seconds in all, and the renderer is tried again later."""
    now = [0.0]

    def call(_):
        now[0] += cost_s
        return Reply(text="slow", spent_s=cost_s)

    plugins = [RendererPlugin(name="slow", target="")]
    slow = renderers.Renderers(plugins, lambda _: None, lambda: now[0])
    slow.process.call = call
    formats = [slow.render(b"", b"\xff", False).formats for _ in range(10_000)]
    assert (formats[0], formats[-1]) == (["slow"], ["hex"])
    assert now[0] < 5
    now[0] += 60
    assert slow.render(b"", b"\xff", False).formats == ["slow"]


def test_a_skipped_renderer_still_hides_secrets(fresh_renderers, monkeypatch):
    """Neither the JSON renderer nor hex shows what it would have hidden."""
    monkeypatch.setattr(renderers, "REFILL_RATE", 0)
    for each in rendering._installed()._renderers:
        each.credit_s *= each.plugin.name != "kubernetes"
    for name, value in secret_forms(PASSWORD).items():
        assert render(b"", value).text == renderers.WITHHELD, name
    assert render(b"", config_map(b"a")).format == "hex"


@pytest.mark.parametrize(
    ("content", "expected"),
    [
        (b'{"a":1}', ('{\n  "a": 1\n}', "gzip, json")),
        (config_map(b"a"), ("apiVersion: v1\ndata:", "gzip, kubernetes")),
        (gzip.compress(b"a", mtime=0) * 2, ("aa", "gzip, gzip")),
        (b"text", ("text", "gzip")),
        (b"\xff\0", (HEX[0], "gzip, hex")),
    ],
)
def test_gzip_composes(content, expected):
    """The content is rendered in turn."""
    shown = render(b"", gzip.compress(content))
    assert shown.text.startswith(expected[0])
    assert shown[1:] == (expected[1], False, False)


def test_output_is_bounded(fresh_renderers):
    """Bombs, deep nesting and huge values give a bounded text and a bounded diff."""
    nested = b"x"
    for _ in range(3000):
        nested = field(2, nested)
    deep = '{"apiVersion":"v1","kind":"A","a":' + "[" * 300 + "%s" + "]" * 300 + "}"
    cut = [
        gzip.compress(b"\n" * (1 << 20)) * 1000,
        gzip.compress(gzip.compress("\u20ac".encode() * (1 << 20)) * 1000),
        gzip.compress(bytes(1 << 20)) * 1000,
        json.dumps([0] * 400_000).encode(),
        (deep % json.dumps("a " * 500_000)).encode(),
    ]
    whole = [envelope(b"New", nested), b"\xd9\xd9\xf7" + b"\x81" * 2000 + b"\0"]
    for index, value in enumerate(cut + whole):
        shown, lines = render(b"", value), diff_values(b"", value)
        assert shown.is_cut == (value in cut) == lines[-1].startswith("("), index
        for text in (shown.text, "\n".join(lines[:-1])):
            assert len(text) <= rendering.CHARACTERS_MAX, index
            assert text.count("\n") < rendering.LINES_MAX, index


def test_endless_layers_end(install):
    """A renderer that returns its input does not loop."""
    install("return Rendering(value)")
    assert render(b"", b"\xff\0").format == "mine, " * renderers.LAYERS_MAX + "hex"


def test_a_diff_never_hides_a_change():
    """Values that differ, but whose texts do not, get a note."""
    old, new = (gzip.compress(b"a", mtime=time) for time in (1, 2))
    assert diff_values(old, new) == ["(the bytes changed, but not the rendered text)"]
    assert diff_values(b"[1]", b"[1") == ["@@ -1 +1 @@", "-[1]", "+[1"]


def test_threads_get_their_own_results():
    """The console renders from several threads."""
    with ThreadPoolExecutor(8) as pool:
        texts = pool.map(lambda n: render(b"", b"[%d]" % n).text, range(400))
        assert list(texts) == [f"[\n  {n}\n]" for n in range(400)]
