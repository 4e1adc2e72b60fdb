"""A rendering hides what is secret, and changes nothing else."""

import gzip

import cbor2
import pytest

from revstore.hookspecs import RendererPlugin
from revstore_commands.ctl import renderers, rendering
from revstore_commands.ctl.render_process import Reply
from revstore_commands.ctl.rendering import diff_values, render, try_render
from tests.support.stores.kubernetes_values import (
    PASSWORD,
    SECRET_KEY,
    entry,
    envelope,
    leaks,
    secret_forms,
)

pytestmark = pytest.mark.slow

CBOR = b"\xd9\xd9\xf7"
SECRET = "---\napiVersion: v1\nkind: Secret\nstringData: {p: hunter2}\n"


@pytest.mark.parametrize("key", [SECRET_KEY, b"/kubernetes.io/secrets/shop/db"])
@pytest.mark.parametrize("form", ["protobuf", "json", "cbor"])
def test_damage_to_the_start_or_the_kind_does_not_leak(key, form):
    """Each of those bytes is replaced in turn, under any prefix."""
    value = secret_forms(PASSWORD)[form]
    for at in range(value.index(b"Secret") + len("Secret")):
        for byte in (b"K", b"\xa1", b"\n"):
            shown = render(key, value[:at] + byte + value[at + 1 :])
            assert shown is not None, (at, byte)
            assert not leaks(shown.text), (at, byte)


@pytest.mark.parametrize("form", [b"%s", b'{"p":"%s"}', b"p: %s", b'[["%s"]]', b'"%s"'])
def test_any_value_in_the_secrets_folder_is_hidden(form):
    """It need not be a Kubernetes object."""
    assert not leaks(render(SECRET_KEY, form % PASSWORD).text)


def test_a_reference_to_a_secret_is_shown():
    """It has the kind, but no data."""
    reference = b'{"apiVersion":"v1","kind":"Secret","name":"tls"}'
    value = b'{"apiVersion":"a/v1","kind":"A","refs":[%s]}' % reference
    assert "name: tls" in render(b"", value).text


def test_other_values_are_not_taken_for_secrets():
    """An application's secrets, and mentions of the kind, are shown as they are."""
    for key in (b"/app/secrets/x", b"/app/secrets/prod/db"):
        for value in (b"hunter2", b"data: hunter2", b"\xff\0", b"a Secret"):
            assert try_render(key, value) == (None, False)
        assert render(key, b'{"data":{"a":1}}').format == "json"
    for value in (b'{"kind":"Pod"}\n{"kind":"Secret"}\n', b"[a]\nkind: Secret\n"):
        assert try_render(b"", value) == (None, False)
    in_namespace = envelope(b"ConfigMap", entry(2, b"a", b"b"))
    assert not render(b"/registry/configmaps/secrets/a", in_namespace).has_hidden


def test_plain_values_do_not_start_the_child(fresh_renderers):
    """Only a prefix or a marker leads to a call."""
    assert render(b"/app/a", b"# note\ndata: 1") is None
    assert rendering._installed().process._child is None


def test_yaml_scalars_keep_their_text():
    """Quotes and tags are kept too, also in names."""
    scalars = "12:30 1.10 NO 0644 ~ 1e3 1_000 2024-01-01T10:00:00Z '1' \"no\""
    for scalar in [*scalars.split(), "!!binary aGk=", "!Ref a"]:
        line = f"{scalar}: {scalar}\n"
        assert render(b"", (line + SECRET).encode()).text.startswith(line)
    old, new = (f"a: {number}\n{SECRET}".encode() for number in ("1.1", "1.10"))
    assert diff_values(old, new)[1:3] == ["-a: 1.1", "+a: 1.10"]


def test_json_numbers_keep_their_digits():
    """An object with a repeated field is shown as JSON, which has both."""
    template = '{"apiVersion":"a/v1","kind":"A","n":%s}'
    numbers = "9007199254740993.0 1e400 1e-400 0.12345678901234567890123 1.10 0.5 -0.0"
    for number in [*numbers.split(), str(2**64)]:
        assert f": {number}\n" in render(b"", (template % number).encode()).text
    assert '"n": 1,\n  "n": 2' in render(b"", (template % '1,"n":2').encode()).text


@pytest.mark.parametrize(
    ("value", "text"),
    [
        (cbor2.dumps({"a": 1}) + cbor2.dumps({"b": 2}), "a: 1\n---\nb: 2\n"),
        (cbor2.dumps({1: "a", "1": "b"}), '"1": b\n1: a\n'),
        (cbor2.dumps(cbor2.CBORTag(1234, 5)), "tag(1234): 5\n"),
        (cbor2.dumps(cbor2.CBORTag(1, 5)), "tag(1): 5\n"),
        (cbor2.dumps([b"\xff"]), "- !!binary /w==\n"),
        (cbor2.dumps({b"a": 1, "a": 2}), "00000000  d9"),
        (b"\xa2\x01\x01\x01\x02", "00000000  d9"),
    ],
)
def test_cbor_drops_nothing(value, text):
    """A map that YAML cannot represent is shown in hex."""
    assert render(b"", CBOR + value).text.startswith(text)


def test_white_space_after_gzip_is_not_a_cut():
    """A shell adds a line feed easily."""
    assert render(b"", gzip.compress(b"a") + b"\n") == ("a", "gzip", False, False)


def test_aliases_are_not_expanded(fresh_renderers, capsys):
    """Nine levels of them would have a billion items."""
    levels = (f"x{n + 1}: &x{n + 1} [{f'*x{n},' * 10}]\n" for n in range(9))
    value = f"{SECRET}x0: &x0 1\n{''.join(levels)}".encode()
    assert render(b"", value).text == renderers.WITHHELD
    assert "DamageError" in capsys.readouterr().err
    assert render(b"", value, reveal=True) is None


def test_one_slow_value_does_not_use_up_the_credit():
    """It is tried once, and again after a while."""
    now, slow_calls = [0.0], []

    def call(call):
        if call.value != b"slow":
            return Reply(text="fast")
        slow_calls.append(now[0])
        return Reply(error="it took too long", spent_s=call.timeout_s)

    plugins = [RendererPlugin(name="mine", target="")]
    each = renderers.Renderers(plugins, lambda _: None, lambda: now[0])
    each.process.call = call
    for now[0] in (0, 1, 2, 3, renderers.RETRY_S):
        assert each.render(b"", b"slow", False).has_failed
        assert each.render(b"", b"other", False).text == "fast"
    assert slow_calls == [0, renderers.RETRY_S]
