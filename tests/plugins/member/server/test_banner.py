"""The hint that a server prints on a terminal."""

import os
import pty
import subprocess
from contextlib import suppress

import pytest

import revstore
from tests.support.cluster import free_host
from tests.support.process import REVSTORE


@pytest.mark.slow
@pytest.mark.parametrize("logs_to_terminal", [True, False])
def test_banner_never_interrupts_json_logs(tmp_path, logs_to_terminal):
    """A terminal gets the banner only if the JSON logs go elsewhere."""
    host = free_host()
    command = [REVSTORE, "serve", f"--data-dir={tmp_path}/data"]
    command += [f"--listen-client-urls=http://{host}:2379"]
    command += [f"--listen-peer-urls=http://{host}:2380"]
    ours, theirs = pty.openpty()
    stderr = theirs if logs_to_terminal else subprocess.DEVNULL
    with (
        open(ours, "rb", buffering=0) as terminal,
        subprocess.Popen(command, stdout=theirs, stderr=stderr) as server,
    ):
        os.close(theirs)
        output = b""
        try:
            while not (b"insecurely" in output or b"hello world" in output):
                output += terminal.read(65536)
            with revstore.connect(f"http://{host}:2379") as client:
                client.get("the banner comes before the first response")
        finally:
            server.terminate()
        with suppress(OSError):  # Linux reports the end as an error.
            while chunk := terminal.read(65536):
                output += chunk
    assert (b"revstore is listening" in output) != logs_to_terminal
