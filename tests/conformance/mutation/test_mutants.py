"""The mutation tool produces real faults, and its list of survivors is current."""

from __future__ import annotations

import pytest

from tests.conformance.mutation import run
from tests.conformance.mutation.mutants import mutants

SOURCE = '''
def store(db, lock, key):
    """Not mutated."""
    with lock:
        db.execute("DELETE FROM t WHERE k >= ?", key)
    raise UsageError("k >= this message")
'''


def test_each_mutant_has_one_fault():
    """Statements, locks, SQL and error classes change; docstrings and messages do not."""
    changed = [mutant.source for mutant in mutants(SOURCE)]
    assert len(set(changed)) == len(changed) == 5
    for text in ("with lock", "db.execute", "k >= ?", "raise ", "UsageError"):
        assert any(text not in source for source in changed), text
    assert all("Not mutated" in source for source in changed)
    assert not any("k > this" in source for source in changed)


@pytest.mark.slow
@pytest.mark.parametrize("plugin", run.TARGETS)
def test_survivors_still_exist(plugin):
    """After an edit of an example, run ``make mutation`` and update the survivors."""
    source = run.source_file(plugin).read_text("utf-8")
    assert run.classified(plugin).keys() <= {mutant.name for mutant in mutants(source)}
