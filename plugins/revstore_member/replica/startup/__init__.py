"""Member startup: opens the data directory and recovers the replica."""
