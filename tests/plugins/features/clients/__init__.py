"""Tests of the list of connections, and of the limits on clients."""
