"""A caller gives up on ``open`` after each step that the store's thread takes."""

from contextlib import suppress
from itertools import count

import pytest

import revstore
from revstore.errors import ClosedError
from revstore_library.embedded.store_thread import EmbeddedShell
from tests.support.library import get_value

STEPS = ("_open_member", "_run_once")


def abandon_after(patch, last_step):
    """Do what an interrupted or cancelled ``open`` does, at a known step."""
    numbers = count()

    def counted(step):
        def run(shell, *arguments):
            result = step(shell, *arguments)
            if next(numbers) == last_step:
                shell.close_soon()
            return result

        return run

    for name in STEPS:
        patch.setattr(EmbeddedShell, name, counted(getattr(EmbeddedShell, name)))


@pytest.mark.parametrize("shared", [False, True])
def test_directory_is_unlocked(tmp_path, monkeypatch, shared):
    """The next ``open`` succeeds, and finds the data."""
    with revstore.open(tmp_path / "data") as store:
        store.put("acknowledged", "1")
    for last_step in count():
        has_opened = False
        with monkeypatch.context() as patch, suppress(ClosedError):
            abandon_after(patch, last_step)
            revstore.open(tmp_path / "data", shared=shared).close()
            has_opened = True
        with revstore.open(tmp_path / "data") as store:
            assert get_value(store.get("acknowledged")) == b"1", last_step
        if has_opened:
            break
    assert last_step > 0
