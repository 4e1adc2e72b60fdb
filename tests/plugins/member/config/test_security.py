"""An empty or ambiguous security setting fails closed, from every source."""

from __future__ import annotations

import json

import pytest

from revstore.errors import ConfigError
from revstore_member.server.config import setting
from revstore_member.server.config.all_flags import all_settings
from revstore_member.server.config.etcd_file import SECTIONS
from revstore_member.server.config.load import load_config

TLS = {
    "listen-client-urls": "https://127.0.0.1:1",
    "listen-peer-urls": "https://127.0.0.1:2",
    **{
        f"{prefix}{name}-file": name
        for prefix in ("", "peer-")
        for name in ("cert", "key", "trusted-ca")
    },
}
RESTRICTIONS = [name for name, each in all_settings().items() if each.is_restriction]
LISTS = [name for name in RESTRICTIONS if all_settings()[name].syntax.is_list]
COMMON_NAMES = [name for name in LISTS if name.endswith("-cn")]
SECURITY = [
    name
    for name in all_settings()
    if all_settings()[name].group == setting.SECURITY.title
]
FILES = ["toml", "yaml"]
SOURCES = ["flag", "variable", *FILES]
VALID = {"cipher-suites": "TLS_RSA_WITH_AES_128_CBC_SHA", "tls-min-version": "TLS1.3"}


def variable(name):
    return f"ETCD_{name.upper().replace('-', '_')}"


@pytest.fixture
def load(tmp_path):
    def load(source, settings, flags=None):
        if source == "flag":
            return load_config(settings, {})
        if source == "variable":
            environ = {variable(name): text for name, text in settings.items()}
            return load_config(flags or {}, environ)
        path, document = tmp_path / f"config.{source}", dict(settings)
        if source == "toml":
            lines = (f"{name} = {json.dumps(v)}" for name, v in settings.items())
            path.write_text("\n".join(("[server]", *lines)))
        else:
            for section in ("client-transport-security", "peer-transport-security"):
                keys = SECTIONS[section].items()
                moved = {
                    key: document.pop(name) for key, name in keys if name in document
                }
                document[section] = moved
            path.write_text(json.dumps(document))
        return load_config(flags or {}, {}, path)

    return load


@pytest.mark.parametrize("name", LISTS)
@pytest.mark.parametrize(
    ("source", "value"),
    [
        *((source, text) for source in SOURCES for text in (",", " , ")),
        *((source, text) for source in ("flag", *FILES) for text in ("", " ")),
        *((source, items) for source in FILES for items in ([""], ["", " "])),
        ("yaml", [None]),
        ("yaml", {}),
    ],
)
def test_list_of_empty_items(load, name, source, value):
    """An empty allow list is an error with TLS; no cipher suites mean the defaults."""
    if name == "cipher-suites":
        assert load(source, TLS | {name: value}).config.cipher_suites == ()
    else:
        with pytest.raises(ConfigError, match=f"{name} has only empty items"):
            load(source, TLS | {name: value})
    assert load(source, {"name": "a", name: value}).config.get(name) == ()


@pytest.mark.parametrize("name", LISTS)
@pytest.mark.parametrize(
    ("source", "value"),
    [("variable", ""), ("variable", "\r"), ("toml", []), ("yaml", []), ("yaml", None)],
)
def test_unset_list(load, name, source, value):
    """The ways to leave a list unset, as in etcd's sample file, keep working."""
    assert load(source, TLS | {name: value}).config.get(name) == ()


@pytest.mark.parametrize("name", COMMON_NAMES)
@pytest.mark.parametrize("source", FILES)
def test_listed_names_are_exact(load, name, source):
    """A name in a list is neither split nor trimmed, and an empty one admits no one."""
    names = ["ops, Example Inc", "a,b", " c "]
    assert load(source, TLS | {name: [*names, ""]}).config.get(name) == tuple(names)


@pytest.mark.parametrize("name", COMMON_NAMES)
@pytest.mark.parametrize("source", SOURCES)
def test_names_in_one_string(load, name, source):
    """Commas separate names, unless the text reads like a single name."""
    assert load(source, TLS | {name: "a b,c,"}).config.get(name) == ("a b", "c")
    for text in ["ops, Example Inc"] + ["a, b"] * (source == "yaml"):
        with pytest.raises(ConfigError, match="one name or several"):
            load(source, TLS | {name: text})
    if source != "yaml":
        assert load(source, TLS | {name: "a, b"}).config.get(name) == ("a", "b")


@pytest.mark.parametrize("name", [n for n in LISTS if n.endswith("-hostname")])
@pytest.mark.parametrize("source", FILES)
def test_listed_hosts_are_exact(load, name, source):
    """An item that matches no host in etcd is neither split nor trimmed."""
    for item in ("a,b", "a, b", " a", "a\n"):
        with pytest.raises(ConfigError, match="is not a host name"):
            load(source, TLS | {name: ["c", item]})
    for value in ("a, b", ["a", "", "b"]):
        assert load(source, TLS | {name: value}).config.get(name) == ("a", "b")


@pytest.mark.parametrize("name", SECURITY)
def test_blank_variable(load, name):
    """A variable that holds only spaces does not count as unset."""
    with pytest.raises(ConfigError, match=f"{name} is only white space"):
        load("variable", TLS | {name: " "})


@pytest.mark.parametrize("name", RESTRICTIONS)
@pytest.mark.parametrize("source", ["variable", *FILES])
def test_empty_flag_over_a_restriction(load, name, source):
    """An empty flag does not lift a restriction from another source."""
    settings = TLS | {name: VALID.get(name, "x")}
    assert load(source, settings).config.get(name)
    with pytest.raises(ConfigError, match=f"{name} is empty, but"):
        load(source, settings, {name: ""})


@pytest.mark.parametrize("name", ["client-cert-auth", "peer-client-cert-auth"])
@pytest.mark.parametrize("source", ["flag", *FILES])
@pytest.mark.parametrize("text", ["", "required", "true false"])
def test_unclear_boolean(load, name, source, text):
    """A switch that is neither true nor false is not taken for false."""
    with pytest.raises(ConfigError, match="neither true nor false"):
        load(source, TLS | {name: text})


@pytest.mark.parametrize("source", SOURCES)
def test_self_signed_peers_with_a_ca(load, source):
    """A trusted CA is never dropped in favor of peer-auto-tls."""
    settings = {name: v for name, v in TLS.items() if v not in ("cert", "key")}
    with pytest.raises(ConfigError, match="peer-auto-tls admits any peer"):
        load(source, settings | {"peer-auto-tls": "true", "auto-tls": "true"})


def test_section_wins_over_the_top_level(tmp_path):
    """A key that etcd ignores does not override the one that it reads."""
    path = tmp_path / "etcd.yml"
    path.write_text(
        "peer-transport-security: {trusted-ca-file: ca, allowed-cn: [a]}\n"
        "peer-cert-allowed-cn: [b]\n"
    )
    loaded = load_config({}, {}, path)
    assert loaded.config.peer_cert_allowed_cn == ("a",)
    assert "yml:2: peer-cert-allowed-cn is overridden by" in loaded.unsafe[-1]
