"""Renderers' objections to writes, and the commands that show them."""

import io
import json

import cbor2
import pytest

from revstore.cli import output
from revstore.hookspecs import ProposedWrite
from revstore_commands.render.kubernetes import checks
from tests.support.stores.kubernetes_values import config_map

ENCRYPTED = b"k8s:enc:aesgcm:v1:key1:\x01\x02"
OBJECT = {
    "apiVersion": "v1",
    "kind": "ConfigMap",
    "metadata": {"name": "settings", "namespace": "shop", "uid": "1"},
}
FORMS = {
    "encrypted": ENCRYPTED,
    "protobuf": config_map(b"on"),
    "json": json.dumps(OBJECT).encode(),
    "cbor": b"\xd9\xd9\xf7" + cbor2.dumps(OBJECT),
}
PLUGIN = """
from revstore.hookspecs import RendererPlugin, hookimpl

def check(write):
    return "\\x1b no " + write.value.decode()

@hookimpl
def revstore_register_renderer(register):
    register(RendererPlugin(name="mine", target="", prefixes=(), check="fake_no:check"))
"""


def check(*fields, **named):
    return checks.check(ProposedWrite(*fields, **named))


@pytest.mark.parametrize("prefix", [b"/registry", b"/kubernetes.io"])
@pytest.mark.parametrize("form", FORMS)
def test_an_object_is_tied_to_its_key(form, prefix):
    """Copies within the prefix and garbage are harmful; reverts and deletions are not."""
    key = prefix + b"/configmaps/shop/settings"
    value = FORMS[form]
    harm = checks.TIED if form == "encrypted" else checks.MISPLACED
    for part in (b"configmaps", b"shop", b"settings"):
        assert check(key.replace(part, b"other"), value, origin=key) == harm
    assert check(key, b"text", value) == checks.UNREADABLE
    assert check(key, value[:-1], value) is not None
    assert check(key, value, origin=key) is None
    assert check(key, None, value) is None
    assert check(b"/saved" + key, value, origin=key) is None
    if form != "encrypted":
        assert check(key, value, origin=b"/saved" + key) is None
        assert check(b"/registry/configmaps/a/b", None, value) == checks.HIDES_ORIGINAL


def test_other_programs_keys_are_left_alone():
    """A service registry and stored manifests are not Kubernetes' data."""
    manifest = json.dumps(OBJECT | {"metadata": {"name": "a"}}).encode()
    assert check(b"/registry/web/1", b'{"port": 80}', b"[]") is None
    assert check(b"/app/b", manifest, origin=b"/app/a") is None


@pytest.mark.slow
@pytest.mark.parametrize("is_dry_run", [True, False])
def test_every_command_warns(
    is_dry_run, cli, revstore_url, own_store, tmp_path, monkeypatch
):
    """The objection precedes the first write, and does not stop a script."""
    warn = output.warn

    def revision():
        return own_store.txn([], []).revision

    def warn_with_revision(*lines):
        warn(*(f"{line} at {revision()}." for line in lines))

    monkeypatch.setattr(output, "warn", warn_with_revision)
    ctl = cli.ctl(revstore_url)
    key = "/registry/secrets/shop/db"
    broken = own_store.put(key, "text").revision
    own_store.put(key, ENCRYPTED)
    (tmp_path / "in.csv").write_bytes(b"key,value\n%b2,%b" % (key.encode(), ENCRYPTED))
    for line, harm in {
        f"copy {key} {key}.old --yes": checks.TIED,
        "move /registry/secrets/shop/ /registry/secrets/a/ --prefix --yes": checks.TIED,
        f"revert {key} --exact --to-revision {broken} --yes": checks.UNREADABLE,
        "import in.csv --yes": checks.TIED,
    }.items():
        before = revision()
        code, _, errors = ctl.run(line + " --dry-run" * is_dry_run)
        assert code == 0, errors
        assert f"{harm} at {before}." in errors, line
        assert (revision() == before) == is_dry_run


@pytest.mark.slow
@pytest.mark.parametrize("answer", ["", "n\n", "y\n"])
def test_import_asks_after_an_objection(
    answer, cli, revstore_url, own_store, tmp_path, monkeypatch
):
    """Without consent it writes no key, not even a harmless one."""
    (tmp_path / "in.csv").write_text("key,value\na,1\n/registry/pods/shop/web,text")
    monkeypatch.setattr("sys.stdin", io.StringIO(answer))
    code, _, errors = cli.ctl(revstore_url).run("import in.csv")
    is_agreed = answer == "y\n"
    assert (code == 0, "--yes" in errors) == (is_agreed, not is_agreed)
    assert (own_store.get("a") is not None) == is_agreed


@pytest.mark.slow
def test_import_checks_what_it_would_change(cli, revstore_url, own_store, tmp_path):
    """Only the old value shows whose key it is; a key that stays is not objected to."""
    replaced = b"/kubernetes.io/configmaps/shop/settings"
    same = b"/registry/secrets/shop/db"
    own_store.put_many([(replaced, FORMS["protobuf"]), (same, ENCRYPTED)])
    rows = b"key,value\n%b,text\n%b,%b" % (replaced, same, ENCRYPTED)
    (tmp_path / "in.csv").write_bytes(rows)
    for existing in ("skip", "overwrite"):
        code, _, errors = cli.ctl(revstore_url).run(
            f"import in.csv --existing={existing} --yes"
        )
        assert code == 0, errors
        assert (checks.UNREADABLE in errors) == (existing == "overwrite")
        assert checks.TIED not in errors


@pytest.mark.slow
def test_a_plugins_objections(fresh_renderers, cli, revstore_url, own_store):
    """They are escaped, merged and bounded, and a failed check is not taken as consent."""
    fresh_renderers.module("fake_no", PLUGIN)
    fresh_renderers.distribution("no", {"no": "fake_no"}, "revstore.renderers")
    own_store.put_many([(f"a/{n:02}", f"{n // 2}") for n in range(30)])
    own_store.put("a/", b"\xff")
    errors = cli.ctl(revstore_url).run("copy a/ b/ --prefix --dry-run")[2]
    assert "'b/': the renderer 'mine' could not check this" in errors
    assert "'b/00' and 1 more: \\x1b no 0" in errors
    assert "'b/18' and 11 more: there are further objections" in errors
