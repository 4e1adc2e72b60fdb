"""The comparison of a span with a member's log, while that member takes writes."""

from unittest.mock import Mock

from revstore.interfaces.listener import LogPosition
from revstore_archive import catalog
from revstore_archive.log_matching import LogMatcher, Relation


def position(index):
    return LogPosition(index=index, term=1, revision=index)


def test_entries_dropped_during_a_request_prove_no_difference(monkeypatch):
    """The base at index 20 was within the backlog, until the bucket had responded."""
    backlog = Mock(start_index=5, end=position(100), has=lambda position: False)
    uploads = Mock(covers=lambda span, index: False)
    tail = Mock(is_intact=False, header=Mock(end=position(10)))

    def read_bases_slowly(*_, **__):
        backlog.start_index = 50
        return [Mock(position=position(20))]

    monkeypatch.setattr(catalog, "read_bases", read_bases_slowly)
    matcher = LogMatcher(Mock(), Mock(), backlog, uploads)
    assert matcher.relation(tail) is Relation.UNKNOWN
