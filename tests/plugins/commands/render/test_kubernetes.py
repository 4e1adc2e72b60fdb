"""Kubernetes' objects, without an API server."""

import json
import shutil
from pathlib import Path
from random import Random

import pytest
import yaml

from revstore_commands.ctl.rendering import diff_values, render
from revstore_commands.render.kubernetes import renderer, schema
from tests.plugins.commands.render.samples import SAMPLES, read_samples
from tests.support.process import run_command
from tests.support.repository import REPOSITORY
from tests.support.stores.kubernetes_values import (
    PASSWORD,
    SECRET_KEY,
    config_map,
    envelope,
    field,
    leaks,
    secret_forms,
)

pytestmark = pytest.mark.slow

GENERATOR = REPOSITORY / "tests" / "tools" / "kubernetes"
FORMS = secret_forms(PASSWORD)


def test_samples_print_as_kubectl_prints_them():
    """The text equals, byte for byte, what Kubernetes' own libraries make."""
    assert len(SAMPLES) >= 24
    for kind, value, expected in SAMPLES:
        shown = render(b"key", value, reveal=True)
        assert shown == (expected, "kubernetes", False, False), kind


@pytest.mark.timeout(1800)
@pytest.mark.skipif(shutil.which("go") is None, reason="go is not on PATH")
def test_every_kind_and_the_table(long_run, tmp_path):
    """The table is current, and random objects of every kind and version are equal."""
    if not long_run:
        pytest.skip("needs --long")
    program = tmp_path / "fields"
    run_command("go", "build", "-o", program, ".", cwd=GENERATOR, timeout=1500)
    table = Path(schema.__file__).with_name("fields.txt").read_text()
    assert run_command(program) == table
    samples = read_samples(run_command(program, "-samples=20"))
    assert len(samples) == 20 * table.count("\n=")
    for kind, value, expected in samples:
        assert renderer.render(b"key", value, True).content == expected, kind


def test_unknown_kinds_and_fields_are_shown_by_number():
    """The kind and the metadata keep their names."""
    metadata = field(1, field(1, b"a") + field(90, 7))
    body = metadata + field(2, field(1, b"x") + field(1, b"y") + field(3, b"\xff\xff"))
    assert yaml.safe_load(render(b"", envelope(b"New", body, b"new/v1")).text) == {
        "apiVersion": "new/v1",
        "kind": "New",
        "metadata": {"name": "a", 90: 7},
        2: {1: ["x", "y"], 3: "//8="},
    }
    known = render(b"", envelope(b"ConfigMap", field(4, 1) + field(50, b"new"))).text
    assert known.endswith("immutable: true\nkind: ConfigMap\nmetadata: {}\n50: new\n")


def test_encrypted_values_say_so():
    """A diff shows that the ciphertext changed."""
    old, new = (b"k8s:enc:aescbc:v1:key1:\0" + end for end in (b"\xfe", b"\xff"))
    text = render(SECRET_KEY, old).text
    assert text.startswith("encrypted")
    assert "provider: aescbc:v1\nname: key1" in text
    assert diff_values(old, new)[-1].startswith("+ciphertext: 25 bytes")


def test_managed_fields_are_hidden():
    """They are left out as kubectl leaves them out, but a diff notes their change."""
    old, new = (
        envelope(b"ConfigMap", field(1, field(17, field(1, manager))))
        for manager in (b"helm", b"argo")
    )
    text = "apiVersion: v1\nkind: ConfigMap\nmetadata: {}\n"
    assert render(b"", old) == (text, "kubernetes", False, True)
    assert diff_values(old, new) == ["(hidden, and changed: metadata.managedFields)"]
    assert "+  - manager: argo" in diff_values(old, new, reveal=True)


@pytest.mark.parametrize("key", [SECRET_KEY, b"/copy"])
@pytest.mark.parametrize("form", FORMS)
def test_secrets_are_hidden_until_revealed(form, key):
    """No form leaks in a rendering or a diff, and a diff still notes the change."""
    old, new = FORMS[form], secret_forms(b"hunter2-changed")[form]
    shown = render(key, old)
    assert shown.has_hidden
    assert not leaks(shown.text)
    for pair in ((old, new), (b"", old), (old, b""), (old, b"text"), (old, old + b" ")):
        assert not leaks("\n".join(diff_values(*pair, key=key))), pair
    assert diff_values(old, new, key=key)[-1].startswith("(hidden, and changed: ")
    assert diff_values(old, old, key=key) == []
    assert leaks("\n".join(diff_values(b"", old, key=key, reveal=True)))


@pytest.mark.parametrize("form", ["protobuf", "json", "cbor", "gzip"])
def test_truncated_secrets_do_not_leak(form):
    """The fallback for a damaged Secret is not hex."""
    for size in range(1, len(FORMS[form])):
        shown = render(SECRET_KEY, FORMS[form][:size])
        assert size < 4 or not leaks(shown.text), size


def test_a_stored_definition_is_shown_in_its_served_version():
    """A copy under another key keeps its version."""
    spec = {"version": "v1", "validation": {"a": 1}, "preserveUnknownFields": False}
    header = {"kind": "CustomResourceDefinition"}
    stored = header | {"apiVersion": "apiextensions.k8s.io/v1beta1", "spec": spec}
    key = b"/registry/apiextensions.k8s.io/customresourcedefinitions/a"
    value = json.dumps(stored).encode()
    version = {"name": "v1", "served": True, "storage": True, "schema": {"a": 1}}
    assert yaml.safe_load(render(key, value).text) == header | {
        "apiVersion": "apiextensions.k8s.io/v1",
        "spec": {"versions": [version]},
    }
    assert yaml.safe_load(render(b"/copy", value).text) == stored


def test_damaged_values_render_or_fall_back(long_run, fresh_renderers, capsys):
    """A truncated or mutated value gives valid YAML or a fallback, and never a crash."""
    values = [value for _, value, _ in SAMPLES if len(value) < 3000]
    values += [FORMS["cbor"], FORMS["protobuf"], config_map(b"a")]
    formats = set()
    for seed in range(30_000 if long_run else 1500):
        random = Random(seed)
        value = bytearray(random.choice(values))
        for _ in range(random.randint(1, 3)):
            at = random.randint(4, len(value))
            end = random.choice([at, at + 1, at + 1, at + 1, at + 1, len(value)])
            value[at:end] = random.randbytes(random.choice([0, 1, 1, 1, 1]))
        shown = render(b"key", bytes(value))
        formats.add(shown.format)
        if shown.format == "kubernetes":
            assert list(yaml.parse(shown.text, yaml.CSafeLoader)), seed
    assert formats == {"kubernetes", "hex", "hidden"}
    assert "crashed" not in capsys.readouterr().err
