"""Fixtures for a member whose calls are observed."""

import pytest

from revstore_features.activity import meters
from tests.support.cli import cli
from tests.support.members.fixtures import cluster, make_cluster
from tests.support.members.observed import ObservedMember

__all__ = ["cli", "cluster", "make_cluster"]


@pytest.fixture
def stopped_member(tmp_path):
    """A member that the test starts with its own settings."""
    member = ObservedMember(tmp_path)
    yield member
    member.close()


@pytest.fixture
def member(stopped_member):
    """A member for which 300 ms is slow."""
    return stopped_member.start()


@pytest.fixture
def logged(caplog):
    """Return a function that lists the fields of the lines with a message."""
    caplog.set_level("INFO")

    def lines(message="request stats"):
        return [r.fields for r in caplog.records if r.getMessage() == message]

    yield lines
    assert not [r for r in caplog.get_records("call") if r.levelname == "ERROR"]


@pytest.fixture
def described(monkeypatch):
    """The calls that have been described."""
    calls, finished = [], meters.Finished

    def describe(**fields):
        calls.append(finished(**fields))
        return calls[-1]

    monkeypatch.setattr(meters, "Finished", describe)
    return calls
