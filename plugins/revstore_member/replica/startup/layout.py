"""The layout of a data directory, and the names of its notes.

A server and an embedded store share this layout. Most files exist only when needed. The
module in parentheses owns the file::

    <data-dir>/              mode 0700
        revstore.json        format number, plugins and directory ID (manifest)
        revstore.json.new    the same, until the directory is complete (datadir)
        lock                 locked by the process that has the directory open (datadir)
        open                 exists while the directory is open (open_marker)
        member/
            manifest.spare   a copy of revstore.json, with a checksum line (manifest)
            wal/             the write-ahead log, unless wal-dir is set
                directory.id     the directory ID, to detect a mix-up (datadir)
            <backend>/       the backend's files
                directory.id     the same
            converting       both backends of a conversion, until one is gone (datadir)
            .staged/         the new files of a change of layers; also in wal/ and
                             <backend>/ (staging)
            snapshot.*       a snapshot that is being received (snapshot_inbox)
            archive.json     the member's position in the archive (revstore_archive)
            archive.times    the times of its recent entries (revstore_archive)

        <notes>              one file for each name in NOTES, below
        damaged/             the files that the last repair replaced (repair_files)
        damaged.tmp/         the same, while a repair moves them
        origin.json          the external log that this directory caches (origin)
        fixtures/            self-signed certificates (revstore_member.server.tls_settings)

        retention            the clock of auto-compaction, with a checksum line
                             (retention_file)
        shared/              the locks and the socket of a shared store
                             (revstore_library.client.shared_files)

``member`` and the directories in it may be symbolic links or mount points.
``checksum_line`` has the format of the two files with a checksum line.

A *note* is a small file with a fact about this directory. It lies outside the log and the
backend, so it can be read when they are damaged. ``files.Files`` reads and writes notes.
Facts about the whole store are in its shared record, ``Recoveries``.
"""

from __future__ import annotations

# ----- repairs; see docs/design/repair.md

CONTACTS = "cluster.json"
"""The member's IDs and its peers' URLs, for when the member list is unreadable."""
HISTORY = "repairs.json"
"""The times of the recent repairs, so that their limit holds across restarts."""
SUSPECT = "suspect"
"""The backend may be damaged, so the next start verifies every row."""
OUTDATED = "outdated"
"""The log has lost entries, so the member must not vote with it."""
DIVERGED = "diverged"
"""The member's history differs from its cluster's, so it must not start."""

# ----- comparing the members' data

MIGRATED = "migrated"
"""The data comes from etcd, and has not been compared with the peers' yet."""
OUTVOTED = "outvoted"
"""The member's data differs from the majority's. The note lists the kinds that differ."""

# ----- automatic membership; see docs/design/auto-membership.md

REMOVED = "removed.json"
"""The member was removed from its cluster. The note has its last ``Contacts``."""
FORCED = "forced"
"""The highest value of ``--force-new-cluster-once`` so far, so that each acts once."""

# ----- copies and forced recoveries; see docs/design/identity.md

DEPLOYMENT = "deployment.json"
"""The member's last cluster token and peer URLs. With others, this may be a copy."""
FORCE_FLAG = "force-flag.json"
"""Records whether the last start had ``--force-new-cluster``."""

# ----- space; see docs/design/space.md

NOSPACE = "nospace.json"
"""The member has raised its NOSPACE alarm itself, and so may clear it."""

# ----- older formats, which ``old_notes`` converts

FORCINGS = "forcings.json"
OUTLIVED = "outlived.json"

NOTES = (
    CONTACTS,
    HISTORY,
    SUSPECT,
    OUTDATED,
    DIVERGED,
    MIGRATED,
    REMOVED,
    FORCED,
    DEPLOYMENT,
    FORCINGS,
    OUTLIVED,
    FORCE_FLAG,
    OUTVOTED,
    NOSPACE,
)
