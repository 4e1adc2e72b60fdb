"""Detects members whose data differs, like etcd's corruption check, but without a scan.

A *digest* is a set of checksums of a member's state at one log index, with one number
for each *aspect* of that state: the keys, the leases, the users, and so on. Members that
have applied the same entries must have equal digests (docs/design/digests.md).

``digests``          takes this member's digests, and serves them to its peers
``check``            compares them with the peers' at intervals
``hashes``           compares HashKV instead, with peers that run etcd
``differences``      keeps the results, and reports the members that differ
``quarantine``       stops this member from serving if it differs from the majority
``migration_check``  delays the first start after a migration until the data is compared
"""
