"""A program may run commands in a thread, where no signal handler can be set."""

from concurrent.futures import ThreadPoolExecutor

import pytest

import revstore

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("command", ["du", "get fruit", "history fruit", "export -"])
def test_command_runs_in_any_thread(cli, command):
    """Its result is the same as in the main thread."""
    with revstore.open("data") as store:
        store.put("fruit", "pear")
    line = f"ctl {command} --data-dir data"
    with ThreadPoolExecutor() as pool:
        code, out, err = pool.submit(cli.run, line).result()
    assert code == 0, err
    assert "fruit" in out or "pear" in out
    assert out == cli.run(line)[1]
