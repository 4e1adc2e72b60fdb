"""Runs OpenLDAP's slapd for the tests of revstore-ldapauth."""

import shutil
import socket
import subprocess
import time
from contextlib import contextmanager
from importlib.util import find_spec

import pytest

SLAPD = shutil.which("slapd") or shutil.which("/usr/sbin/slapd")
CONFIGURATION = """\
include /etc/ldap/schema/core.schema
include /etc/ldap/schema/cosine.schema
moduleload back_mdb
{settings}
database mdb
suffix dc=example
directory {folder}
"""
ENTRIES = """\
dn: dc=example
objectClass: domain

dn: uid=alice,dc=example
objectClass: account
objectClass: simpleSecurityObject
userPassword: her-password

"""


def pytest_configure():
    if find_spec("revstore") is None:
        raise pytest.UsageError(
            "revstore is not installed, and it is not on PyPI. Name its source in the "
            "'test' extra of pyproject.toml, and run: pip install -e '.[test]'"
        )


def is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@contextmanager
def running_slapd(folder, urls, settings="", entries=""):
    """Serve a directory with the account alice on these loopback URLs."""
    assert SLAPD, "slapd is not installed; run: apt-get install slapd"
    config = folder / "slapd.conf"
    config.write_text(CONFIGURATION.format(folder=folder, settings=settings))
    load = [SLAPD, "-T", "add", "-q", "-f", config]
    subprocess.run(load, input=(ENTRIES + entries).encode(), check=True)
    with subprocess.Popen([SLAPD, "-d0", "-f", config, "-h", " ".join(urls)]) as slapd:
        try:
            while not is_listening(int(urls[-1].rpartition(":")[2])):
                assert slapd.poll() is None, "slapd did not start"
                time.sleep(0.02)
            yield slapd
        finally:
            slapd.kill()


@pytest.fixture(scope="module")
def directory(request, tmp_path_factory):
    """Serve the test module's ``URL``, and tell the checks alice's password."""
    folder = tmp_path_factory.mktemp("slapd")
    with (
        running_slapd(folder, [request.module.URL]),
        pytest.MonkeyPatch.context() as patch,
    ):
        patch.setenv("CONFORMANCE_LOGIN", "alice:her-password")
        yield
