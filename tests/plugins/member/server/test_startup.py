"""The modules that a default server loads, which decide how fast it starts."""

import re
import sys
from urllib.request import urlopen

import pytest

from tests.support.server import start_server

ON_FIRST_USE = {
    "/version": ("h11", "revstore_grpc.http1"),
    "/metrics": ("prometheus_client", "revstore_features.metrics.page"),
    "/v3/maintenance/status": (
        "revstore_features.gateway.gateway",
        "revstore_features.gateway.json_messages",
    ),
}
PACKAGES = {
    *("bcrypt", "click", "google", "google_crc32c", "lmdb", "msgspec", "pluggy"),
    *("typing_extensions", "uvloop", "revstore", "revstore_grpc", "revstore_http2"),
    *("revstore_lmdb", "revstore_net", "revstore_raft", "revstore_tcp", "revstore_wal"),
    *("revstore_commands", "revstore_features", "revstore_member"),
}
"""All packages outside the standard library that a default start may load."""
UNUSED = (
    *("email", "http.client", "importlib.metadata", "tomllib", "urllib.request"),
    *("difflib", "revstore_member.backup", "revstore_library"),
    *("revstore_commands.offline", "revstore_member.server.external"),
    *("revstore_features.audit.auditor", "revstore_features.clients.enforcer"),
    *(
        "revstore_net.tls",
        "revstore_net.x509",
        "revstore_features.integrity.identity.force_flag",
        "revstore_features.integrity.agreement.migration_check",
    ),
)
MODULES_MAX, KERNELS_MAX = 550, 16
"""Limits on revstore's own modules, each of which costs up to a millisecond."""


def imported(log):
    """Return the modules in the output of PYTHONVERBOSE."""
    return set(re.findall(r"^import '([\w.]+)' #", log, re.MULTILINE))


@pytest.mark.slow
def test_a_default_start_loads_only_what_it_needs(tmp_path):
    """Optional features are imported by their first request, and others not at all."""
    with start_server("lmdb", tmp_path / "data", env={"PYTHONVERBOSE": "1"}) as server:
        log = server.run_log_text
        # Site hooks, such as a coverage tool's, run before the program does.
        modules = imported(log[log.index("import 'site' #") :])
        packages = {name.partition(".")[0] for name in modules}
        others = {name for name in packages - sys.stdlib_module_names if name[0] != "_"}
        assert "revstore_lmdb" in others
        assert others <= PACKAGES
        assert not modules.intersection(UNUSED)
        own = [name for name in modules if name.startswith("revstore")]
        kernels = sum(name.endswith("_kernel") for name in own)
        assert kernels <= KERNELS_MAX
        assert len(own) - kernels <= MODULES_MAX
        for path, needed in ON_FIRST_USE.items():
            assert modules.isdisjoint(needed)
            body = b"{}" if path.startswith("/v3/") else None
            with urlopen(server.url + path, body) as response:
                assert response.status == 200
            assert imported(server.run_log_text).issuperset(needed)
