"""Fills and reads a store, and runs the undo command that an action prints."""

from tests.support.servers.fixtures import TXN_OPS_MAX


def contents(store):
    return {pair.key: (pair.value, pair.lease) for pair in store.range()}


def fill(store, count, value="old", prefix="/app/"):
    for first in range(0, count, TXN_OPS_MAX):
        numbers = range(first, min(first + TXN_OPS_MAX, count))
        store.put_many({f"{prefix}{n:04}": value for n in numbers})


def run_undo(cli, text):
    """Run the last command that a command's output offers."""
    command = text.rpartition("to undo it: revstore ctl revert ")[2].splitlines()[0]
    assert cli.run(f"ctl revert --yes {command}")[0] == 0
