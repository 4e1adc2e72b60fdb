"""Runs ``revstore`` with one fix taken out: ``python -m ...mutants NAME ARGUMENTS``."""

import sys
from unittest import mock

from revstore.cli.main import main


def patch(owner, name, replacement):
    """Unlike an assignment, this fails if the name no longer exists."""
    mock.patch.object(owner, name, replacement).start()


def forcing_stays_with_the_survivor():
    """The members that join later do not learn that the operator chose the data."""
    from revstore_features.integrity.identity import forced_recovery
    from revstore_member.replica.startup import conf_entries

    patch(conf_entries, "_record_entry", lambda recovery: b"")
    patch(forced_recovery, "sync_records", lambda replica, peers: None)


def empty_archive_is_believed():
    """A timeline that was started before a late mount counts as another store's."""
    from revstore.common.platform import make_durable
    from revstore_archive import buckets, catalog, families

    def make_any_folder(self, name):
        make_durable((self._root / name).parent)

    patch(buckets.DirectoryBucket, "_make_folders", make_any_folder)
    patch(catalog, "has_vanished", lambda archive, tail: False)
    patch(families, "_has_missed", lambda later, earlier: False)


def number_outlasts_the_disk():
    """A member without a past takes a leftover number for a request."""
    from revstore_features.membership.automatic import force_once, newcomer

    def create(self, settings, *arguments, create=newcomer.Newcomer.__init__):
        create(self, settings, *arguments)
        self._may_found &= not settings.force_new_cluster

    patch(force_once, "_has_run", lambda files: True)
    patch(newcomer.Newcomer, "__init__", create)


if __name__ == "__main__":
    globals()[sys.argv[1]]()
    sys.exit(main(sys.argv[2:]))
