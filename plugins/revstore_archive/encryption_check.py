"""Keeps a member that lacks the key from adding plaintext to an encrypted archive.

One member of a cluster may have been started without ``--archive-key-file``. Nothing
would fail when it becomes the leader, so the secrets would leak unnoticed. The archive
has no setting for encryption, so the check looks at its newest objects. Each has a
plain header, and perhaps a *body* with data. The first body that is found decides.

A *timeline* is one store's history, a *span* is a section of it, and a *deployment* is
the installation that wrote it. ``__init__.py`` has all the terms.
"""

from __future__ import annotations

from collections.abc import Iterator

from revstore.errors import ConfigError
from revstore_archive import catalog
from revstore_archive.catalog import Tail
from revstore_archive.deployments import deployments_of
from revstore_archive.objects import Archive, DamagedObjectError, numbered
from revstore_archive.options import Options
from revstore_archive.segment_files import single


def check_encryption(options: Options, newest: Tail) -> None:
    """Check that this member would not switch the archive to plaintext by accident.

    ``newest`` is the last segment of the timeline that the member is about to continue.
    If the member starts a new timeline, it is the last segment of an earlier one.

    Raises:
        ConfigError: the archive is encrypted, and the member has no key.
        StorageError: the bucket cannot be read.
    """
    archive = options.archive
    if archive.has_key or options.allows_plaintext:
        return
    for name in _newest_objects(archive, newest):
        try:
            is_encrypted = archive.is_encrypted(name)
        except DamagedObjectError:
            continue
        if is_encrypted is None:  # It has no body.
            continue
        if is_encrypted:
            raise ConfigError(
                f"{archive.url} is encrypted, so this member uploads nothing; "
                "restart it with --archive-key-file, or with "
                "--archive-allow-plaintext to stop encrypting"
            )
        return


def _newest_objects(archive: Archive, newest: Tail) -> Iterator[str]:
    """Yield names of objects to try, from ``newest`` back through older timelines.

    For each span, these are its last two segments and the first part of each base. They
    need not exist, or have a body.
    """
    yield f"{newest.span}/{single(newest.number).path}"
    own = newest.header.deployment
    for timeline in reversed(catalog.timeline_names(archive)):
        spans = catalog.read_timeline(archive, timeline)
        owner = deployments_of(spans).get(timeline)
        # Each deployment chooses for itself whether to encrypt.
        is_foreign = owner and own and owner.token != own.token
        if timeline > newest.timeline or is_foreign:
            continue
        for span in reversed(spans):
            # The segment that closes a span has no body, so try the one before it too.
            for number in (span.last_number, span.last_number - 1):
                yield f"{span.name}/{single(max(number, 0)).path}"
            for base in reversed(span.bases):
                if not base.is_stand_in:  # A stand-in exists only in memory.
                    yield f"{span.name}/parts/{base.id}/{numbered(0)}"
