"""Runs the conformance suite for this plugin, against a directory of its own."""

import socket

import pytest

from revstore_conformance.testing import conformance_test

with socket.create_server(("127.0.0.1", 0)) as probe:
    URL = f"ldap://127.0.0.1:{probe.getsockname()[1]}"

pytestmark = pytest.mark.usefixtures("directory")

OPTIONS = {"url": URL, "base_dn": "dc=example", "unsafe_no_tls": True}
test_ldapauth = conformance_test("ldapauth", options=OPTIONS)
