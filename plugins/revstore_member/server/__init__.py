"""A server: the replica on an event loop, its listeners and metrics."""
