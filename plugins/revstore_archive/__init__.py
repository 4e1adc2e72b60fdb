"""Continuous backup to a directory or a bucket, and restore to any moment.

It works like PostgreSQL's WAL archiving. The leader uploads a full copy of the store,
and then the committed Raft entries after it. A restore loads the copy, and replays the
entries up to the requested revision or time. docs/design/archive.md has the rules.

Terms, from the largest unit to the smallest:

archive
    Everything under one URL. Several stores may have written there.
timeline
    The history of one store, in a folder of its own. As in PostgreSQL, a restored store
    starts a new timeline, and so does a copy that has diverged from its original.
span
    A section of a timeline without gaps, in a subfolder. If entries are lost before
    their upload, the span ends, and the next one starts with a new base backup.
base, or base backup
    A full copy of the store in etcd's snapshot format, uploaded in numbered *parts*.
segment
    A numbered object with consecutive entries. Old ones are merged into larger files.
tail
    A span's last segment. A timeline's tail is that of its last span.
head
    A small object with the number of a recent segment. It trails the tail.
request
    An entry with a client's data, unlike those of elections and membership changes.
    Only where a bucket is the subject does the word mean an HTTP request.

Terms for a restore:

moment
    A state that can be restored: a log position, with its revision, and a time.
target
    The revision or time that the user has asked for, or else the newest state.
parent
    The state that a store began with: the moment that it was restored to, or an empty
    store.
stand-in base
    A base without an ID or parts, which exists only in a reader's memory. It lets a new
    timeline be restored before its first base is complete: the reader rebuilds the
    parent instead of loading a copy, and then replays the timeline's segments.
jump
    A restore can raise the new store's revision, say from 50 to 1000, to get above all
    that clients have seen. Without a jump, the store reuses 51 for another write.

Terms for telling stores apart:

store IDs
    The random IDs of the members' logs. A copied disk has the same IDs, and a restored
    store has new ones. The cluster ID is of no use, since equal flags give equal IDs.
origin
    A timeline's ancestry, repeated in each segment's header: its family, its parent,
    and the revision that it inherited. See ``Origin`` in ``headers.py``.
family
    The timelines that form one history: a store's, and those of the stores that were
    restored from it. See ``families.py``.
deployment
    One installation, named by ``--initial-cluster-token``. See ``deployments.py``.
drill
    A trial restore, beside the running original.

Terms for a running member:

feed
    The member as the archive sees it (``revstore.interfaces.listener.Feed``).
backlog
    The recent entries that every member holds in memory.
takeover
    A new leader's search for the span to continue, or its start of a new one.
writer
    The member that has completed a takeover, and uploads to the span.
chain
    The newest base and the segments after it. The writer checks regularly that they
    can still be read, and takes a new base if not.
late entry
    An entry that another leader or an earlier process committed. Its recorded time is
    when this member learned of it, so clients may have seen it earlier.

Where to start reading:

==========  ==========================================================================
wiring      ``plugin.py``, ``options.py``
format      ``objects.py``, ``headers.py``, ``catalog.py``
backup      ``archiver.py``, which lists its threads
restore     ``history.py``; ``commands.py`` for ``revstore archive list`` and ``verify``
storage     ``buckets.py``, ``cloud.py``
==========  ==========================================================================
"""
