"""The way of an entry to the disk: the log, the applier, flushes and snapshots."""
