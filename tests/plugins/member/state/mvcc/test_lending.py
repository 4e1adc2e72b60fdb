"""The store borrows rows and trees only from a snapshot whose own class lends them."""

import pytest

from revstore.interfaces.backend import Snapshot
from revstore_member.state.mvcc.checks.checked_view import CheckedView
from revstore_member.state.mvcc.checks.checksums import Ledger


class Plain(Snapshot):
    get = get_many = scan = close = None


class Lending(Plain):
    def lend_rows(self, keyspace, starts, hi, limit, use):
        return None

    def lend_trees(self, keyspaces, use):
        return None


class Proxy:
    """Might decrypt in ``get``, and pass on whatever it does not know."""

    def __getattr__(self, name):
        return getattr(Lending(), name)


@pytest.mark.parametrize("snapshot_class", [Plain, Lending, Proxy])
def test_only_an_override_lends(snapshot_class):
    """Kernels would otherwise read the pages below a wrapper."""
    view = CheckedView(snapshot_class(), Ledger(sealed=True), None, set())
    assert view.may_lend == view.has_trees == (snapshot_class is Lending)
