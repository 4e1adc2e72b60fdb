"""Tests against real etcd servers and clients."""
