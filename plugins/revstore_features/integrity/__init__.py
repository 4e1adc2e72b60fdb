"""Checks that a member belongs in its cluster, and has the same data as its peers.

``identity``
    Detects a process on a copy of another member's data directory, a member that
    ``--force-new-cluster`` has left behind, and that flag where it would split a
    cluster. See docs/design/identity.md.
``agreement``
    Compares checksums of the members' data, and takes a member out of service if its
    data differs from the majority's. See docs/design/digests.md.

``plugin`` and ``startup`` attach both to a server.
"""
