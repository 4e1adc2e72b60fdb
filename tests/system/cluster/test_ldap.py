"""The LDAP template against OpenLDAP's slapd, alone and in real servers."""

from __future__ import annotations

import asyncio
import json
import re
import runpy
import signal
import tomllib
from contextlib import closing
from http.client import HTTPConnection
from types import SimpleNamespace

import pytest
from revstore_ldapauth.declarations import Options
from revstore_ldapauth.plugin import revstore_register_authenticator

import revstore
from revstore import errors
from revstore.errors import ApiError, ConfigError, Unavailable
from revstore.interfaces.authenticator import Identity
from revstore.plugin import PluginManager
from revstore_conformance.harness import Subject
from revstore_conformance.testing import conformance_test
from tests.support.cluster import Cluster, free_host
from tests.support.console import open_api
from tests.support.etcd import free_ports, needs_tools
from tests.support.manual import section
from tests.support.plugins.distributions import Site
from tests.support.process import READY_S, system_tool
from tests.support.releases import RELEASE, release
from tests.support.repository import REPOSITORY
from tests.support.servers.mixed_cluster import ETCD, MixedCluster
from tests.support.tls.authority import Authority

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not system_tool("slapd"), reason="needs slapd"),
]

TEMPLATE = REPOSITORY / "examples/revstore-ldapauth"
PASSWORD = "her-password"
ALICE = "uid=alice,dc=example"
STAFF = "cn=staff,dc=example"
ODD_NAME = "o*(d)\\d, \u00e9"
SETTINGS = """\
TLSCertificateFile {0}
TLSCertificateKeyFile {1}
# As in Active Directory, a name with an empty password binds anonymously.
allow bind_anon_dn
"""
ACCOUNT = """\
dn: {0},dc=example
objectClass: account
objectClass: simpleSecurityObject
uid: {1}
description: {2}
userPassword: her-password

"""
ENTRIES = f"""\
{ACCOUNT.format("uid=bob", "bob", "twin")}\
{ACCOUNT.format("uid=root", "root", "twin")}\
{ACCOUNT.format("description=odd", ODD_NAME, "odd")}\
dn: {STAFF}
objectClass: groupOfNames
member: {ALICE}
member: description=odd,dc=example

dn: cn=admins,dc=example
objectClass: groupOfNames
member: description=odd,dc=example

dn: cn=empty,dc=example
objectClass: organizationalRole

dn: ou=moved,dc=example
objectClass: referral
objectClass: extensibleObject
ref: ldap://127.0.0.1:1/dc=other
"""


running_slapd = runpy.run_path(f"{TEMPLATE}/tests/conftest.py")["running_slapd"]


@pytest.fixture(scope="module")
def directory(tmp_path_factory):
    """The template's own slapd, with TLS and further accounts."""
    folder = tmp_path_factory.mktemp("slapd")
    authority, host = Authority(folder), free_host()
    authority.sign("slapd", "slapd", "IP:127.0.0.1")
    secure, plain = free_ports(2)
    urls = [f"ldaps://{host}:{secure}", f"ldaps://127.0.0.1:{secure}"]
    urls.append(f"ldap://127.0.0.1:{plain}")
    settings = SETTINGS.format(*authority.key_pair("slapd"))
    with running_slapd(folder, urls, settings, ENTRIES) as process:
        options = {"url": urls[1], "ca_file": authority.path("ca.crt")}
        options |= {"base_dn": "dc=example", "timeout_s": int(READY_S)}
        yield SimpleNamespace(
            process=process, options=options, other_host=urls[0], plain=urls[2]
        )


@pytest.fixture
def make(directory):
    manager = PluginManager({})
    revstore_register_authenticator(manager.register)
    return lambda **options: manager.make_authenticator(
        "ldapauth", directory.options | options
    )


def subject(options=None):
    module = "revstore_ldapauth.plugin"
    return Subject(
        kind="authenticator",
        module=module,
        name="ldapauth",
        options=options,
        quick=True,
    )


@pytest.mark.parametrize("check", subject().checks())
def test_template_passes_the_checks(directory, check, tmp_path, monkeypatch):
    """Over TLS, and none is skipped."""
    monkeypatch.setenv("CONFORMANCE_LOGIN", f"alice:{PASSWORD}")
    plugin = subject(directory.options)
    try:
        conformance_test(plugin)(plugin.checks()[check], tmp_path)
    except pytest.skip.Exception as skipped:
        pytest.fail(str(skipped))


def test_identity_comes_from_the_directory(make):
    """However the name is spelled, and whichever characters it has."""
    authenticator = make()
    for name in ("alice", "ALICE", " alice "):
        assert authenticator.authenticate(name, PASSWORD) == Identity(
            user="alice", name=ALICE
        )
    assert authenticator.authenticate(ODD_NAME, PASSWORD).user == ODD_NAME


def test_ambiguous_name_is_refused(make):
    """Both accounts have this password."""
    authenticator = make(filter="(description={name})")
    assert authenticator.authenticate("odd", PASSWORD)
    assert authenticator.authenticate("twin", PASSWORD) is None


def test_ambiguous_name_is_refused_if_only_one_account_is_sent(make, tmp_path):
    """A directory may limit a search to one entry, so that nobody lists its accounts."""
    url = f"ldap://127.0.0.1:{free_ports(1)[0]}"
    with running_slapd(tmp_path, [url], "sizelimit 1", ENTRIES):
        authenticator = make(url=url, unsafe_no_tls=True, filter="(description={name})")
        assert authenticator.authenticate("odd", PASSWORD)
        assert authenticator.authenticate("twin", PASSWORD) is None


def test_first_group_names_the_user(make):
    """An account outside all groups is refused, and a missing group is an error."""
    groups = {"admins": "cn=admins,dc=example", "staff": STAFF}
    authenticator = make(groups=groups, search_dn=ALICE, search_password=PASSWORD)
    assert authenticator.authenticate(ODD_NAME, PASSWORD).user == "admins"
    assert authenticator.authenticate("alice", PASSWORD).user == "staff"
    assert authenticator.authenticate("alice", "wrong") is None
    assert authenticator.authenticate("bob", PASSWORD) is None
    with pytest.raises(Unavailable, match="noSuchObject"):
        make(groups={"a": "cn=typo,dc=example"}).authenticate("alice", PASSWORD)


def test_empty_group_locks_nobody_out(make):
    """Its entry has no attribute ``member``, which a comparison reports as an error."""
    authenticator = make(groups={"admins": "cn=empty,dc=example", "staff": STAFF})
    assert authenticator.authenticate("alice", PASSWORD).user == "staff"


@pytest.mark.parametrize(
    "options",
    [
        {"base_dn": "ou=moved,dc=example"},
        {"groups": {"guests": "cn=a,ou=moved,dc=example", "staff": STAFF}},
    ],
    ids=["accounts", "group"],
)
def test_referral_is_no_answer(make, options):
    """It must not look like a wrong password, or like a group without the account."""
    with pytest.raises(Unavailable, match="referral"):
        make(**options).authenticate("alice", PASSWORD)


def test_wrong_search_password_is_not_the_callers_fault(make):
    """The operator must hear of it."""
    with pytest.raises(Unavailable, match="invalidCredentials"):
        make(search_dn=ALICE, search_password="old").authenticate("alice", PASSWORD)


def test_directory_must_prove_its_name(make, directory):
    """Also after StartTLS, which only the unsafe option turns off."""
    assert make(url=directory.plain).authenticate("alice", PASSWORD)
    unsafe = make(url=directory.plain, ca_file="", unsafe_no_tls=True)
    assert unsafe.authenticate("alice", PASSWORD)
    for options in (
        {"ca_file": ""},
        {"ca_file": "", "url": directory.plain},
        {"url": directory.other_host},
    ):
        with pytest.raises(Unavailable, match="CERTIFICATE_VERIFY_FAILED"):
            make(**options).authenticate("alice", PASSWORD)


@pytest.mark.parametrize(
    "options",
    [
        {"url": ""},
        {"url": "ldap://127.0.0.1:port"},
        {"base_dn": ""},
        {"ca_file": "missing.crt"},
        {"filter": "(uid=alice)"},
        {"filter": "uid={name}"},
        {"search_dn": ALICE},
    ],
    ids=str,
)
def test_wrong_options_stop_the_start(make, options):
    """The error names the option."""
    with pytest.raises(ConfigError, match=next(iter(options))):
        make(**options)


def test_url_may_end_with_a_slash(make, directory):
    """OpenLDAP's own examples write it so."""
    assert make(url=f"{directory.plain}/").authenticate("alice", PASSWORD)


def test_guide_has_the_templates_options(make):
    """Its table is complete, and its example is valid."""
    text = section("plugins/authenticators.md", "Use LDAP")
    rows = " ".join(re.findall(r"^\| (`.*?) \|", text, re.MULTILINE))
    assert set(re.findall(r"\w+", rows)) == set(Options.__struct_fields__)
    (example,) = re.findall(r"```toml\n(.*?)```", text, re.DOTALL)
    options = tomllib.loads(example)["authenticator"]["mylogin"]
    del options["url"]
    make(**options)


@pytest.fixture
def flags(directory, tmp_path, monkeypatch):
    """Install the template, and return the flags that enable it."""
    entries = {"ldapauth": "revstore_ldapauth.plugin"}
    Site(tmp_path).distribution("revstore-ldapauth", entries)
    monkeypatch.setenv("PYTHONPATH", f"{tmp_path}:{TEMPLATE}/src", prepend=":")
    options = [f"--set=ldapauth.{k}={v}" for k, v in directory.options.items()]
    return ["--authenticator=ldapauth", "--bcrypt-cost=4", *options]


def enable_auth(cluster, member):
    for command in (
        "user add root:local-password",
        "user grant-role root root",
        "role add writer",
        "role grant-permission writer readwrite /app/ --prefix",
        "user add alice --no-password",
        "user grant-role alice writer",
        "auth enable",
    ):
        cluster.ctl(*command.split(), on=member)


def post(member, path, body, token=None):
    """Call the JSON gateway, and return the response's document."""
    address = member.client_url.removeprefix("http://")
    with closing(HTTPConnection(address, timeout=READY_S)) as http:
        headers = {"Authorization": token} if token else {}
        http.request("POST", f"/v3/{path}", json.dumps(body), headers)
        return json.load(http.getresponse())


def log_in(member, name, password=PASSWORD):
    return post(member, "auth/authenticate", {"name": name, "password": password})


PUT = {"key": "L2FwcC9r"}
"""/app/k"""


@needs_tools
def test_every_way_in(directory, flags, tmp_path):
    """The logs name the account, and no file has its password, even after an outage."""
    audit = tmp_path / "audit.log"
    flags += [f"--audit-log={audit}", "--log-level=debug"]
    with Cluster(tmp_path, ["lmdb"], flags) as cluster:
        cluster.start()
        member = cluster.members["a"]
        assert "authentication is disabled" in member.log_text
        enable_auth(cluster, member)
        login = [f"--user=alice:{PASSWORD}", "--dial-timeout=60s"]
        cluster.ctl("put", "/app/etcdctl", "v", *login)
        for url in (member.client_url, member.tcp_url):
            with revstore.connect(url, user="ALICE", password=PASSWORD) as store:
                store.put("/app/library", "v")
                with pytest.raises(ApiError, match="permission denied"):
                    store.put("/other", "v")
        token = log_in(member, "alice")["token"]
        assert "header" in post(member, "kv/put", PUT, token)
        lease = post(member, "lease/grant", {"TTL": 99}, token)["ID"]
        assert "header" in post(member, "lease/revoke", {"ID": lease}, token)

        async def browse():
            async with open_api(member.client_url, user=f"alice:{PASSWORD}") as api:
                return await api.names(prefix="/app/")

        assert "/app/library" in asyncio.run(browse())
        for name in ("root", "ROOT", "bob", "al*", PASSWORD):
            assert log_in(member, name)["message"] == errors.AUTH_FAILED.message

        directory.process.send_signal(signal.SIGSTOP)
        try:
            assert "authenticator cannot" in log_in(member, "alice")["message"]
            assert "token" in log_in(member, "root", "local-password")
            assert "header" in post(member, "kv/put", PUT, token)
            assert member.stop() == 0  # A hanging call does not hold up the exit.
        finally:
            directory.process.send_signal(signal.SIGCONT)
    writes = [json.loads(line) for line in audit.read_text().splitlines()]
    assert [(w["user"], w["identity"]) for w in writes] == [("alice", ALICE)] * 6
    lines = [json.loads(line) for line in member.log_text.splitlines()]
    named = {(line["msg"], line["identity"]) for line in lines if "identity" in line}
    assert named == {
        ("outside login", ALICE),
        ("refused a call", ALICE),
        ("refused an outside identity", "uid=root,dc=example"),
        ("refused an outside identity", "uid=bob,dc=example"),
    }
    for file in filter(lambda path: path.is_file(), tmp_path.rglob("*")):
        assert PASSWORD.encode() not in file.read_bytes(), file


@needs_tools
@pytest.mark.etcd
def test_beside_etcd_and_the_previous_release(flags, tmp_path):
    """They keep the same data, accept no outside token, and log none."""
    with MixedCluster(tmp_path, ("lmdb", "lmdb", ETCD), "--bcrypt-cost=4") as cluster:
        new, old, etcd = cluster.members.values()
        new.command += flags
        old.command = [*release(RELEASE, tmp_path / "release"), *old.command[1:]]
        cluster.start()
        enable_auth(cluster, new)
        token = log_in(new, "alice")["token"]
        revision = post(new, "kv/put", PUT, token)["header"]["revision"]
        root = log_in(new, "root", "local-password")["token"]
        states = []
        for member in (new, old, etcd):
            assert post(member, "kv/range", PUT, root)["header"]["revision"] == revision
            status = post(member, "auth/status", {}, root)
            hashed = post(member, "maintenance/hashkv", {}, root)
            states.append((status["authRevision"], hashed["hash"]))
        assert len(set(states)) == 1
        for member in (old, etcd):
            assert "invalid auth token" in post(member, "kv/put", PUT, token)["message"]
            assert token.partition(".")[0] not in member.log_text
