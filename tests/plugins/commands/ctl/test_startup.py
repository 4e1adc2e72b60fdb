"""The modules that a command loads, which decide how long a script of them takes."""

import sys

import pytest

from tests.support.process import run_command
from tests.support.server import start_server

UNUSED = (
    "importlib.metadata",
    "revstore_library.embedded",
    "revstore_grpc.server",
    "revstore_net.tls",
    "revstore_member.state",
)


@pytest.mark.slow
def test_a_call_loads_neither_a_member_nor_a_server(tmp_path):
    """A put without TLS needs the client alone."""
    with start_server("memory", tmp_path / "data") as server:
        code = (
            "import sys\n"
            "from revstore.cli.main import main\n"
            "before = set(sys.modules)\n"
            f"assert main(['ctl', '--endpoints', {server.url!r}, 'put', 'k', 'v']) == 0\n"
            f"unused = (set(sys.modules) - before).intersection({UNUSED!r})\n"
            "assert not unused, unused\n"
        )
        run_command(sys.executable, "-c", code)
