"""A member exits when it is told to, or is no longer needed."""

import os
import shutil
import signal
import subprocess
import sys

import psutil
import pytest

from tests.support.cluster import Cluster
from tests.support.process import wait_for

pytestmark = pytest.mark.slow

AS_FIRST_PROCESS = ["unshare", "--pid", "--fork", "--kill-child"]
SLOW_START = """
import sys, time
from revstore.cli import main
from revstore_commands.serve import commands as serve

def load_config(*arguments, **options):
    print("loading", flush=True)
    time.sleep(600)

serve.load_config = load_config
sys.argv = ["revstore", "serve"]
main.main()
"""


def test_early_sigterm_in_a_container():
    """The signal arrives before the server has installed its own handler."""
    probe = [*AS_FIRST_PROCESS, "true"]
    if not shutil.which("unshare") or subprocess.run(probe, check=False).returncode:
        pytest.skip("cannot create a PID namespace")
    command = [*AS_FIRST_PROCESS, sys.executable, "-c", SLOW_START]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as unshare:
        try:
            assert unshare.stdout.readline() == b"loading\n"
            (server,) = psutil.Process(unshare.pid).children()
            os.kill(server.pid, signal.SIGTERM)
            assert unshare.wait(60) == 128 + signal.SIGTERM
        finally:
            unshare.kill()


@pytest.mark.etcd
def test_removed_member_without_its_directory(tmp_path):
    """It does not repair itself. It still runs then, until its peers reject it."""
    with Cluster(tmp_path, ["lmdb"] * 3) as cluster:
        cluster.start()
        member = cluster.followers()[0]
        leader = cluster.leader()
        cluster.ctl("member", "remove", member.member_id, on=leader)
        member.wait_for_log(lambda text: "was removed" in text or None)
        shutil.rmtree(member.data_dir, ignore_errors=True)
        wait_for(lambda: member.returncode is not None, "the exit")
        assert member.returncode == 0
        assert "data is damaged" not in member.log_text
