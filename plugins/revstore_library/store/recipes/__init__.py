"""Locks, elections, counters and queues; ``revstore.recipes`` has their public names."""
