"""The authenticator suite."""

from revstore_conformance.authenticator import logins, outages
from revstore_conformance.authenticator.harness import AuthenticatorHarness
from revstore_conformance.harness import collect_checks

HARNESS = AuthenticatorHarness
CHECKS = collect_checks(logins, outages)
