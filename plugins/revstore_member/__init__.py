"""The member: one server's part of a cluster, or the whole of an embedded store."""
