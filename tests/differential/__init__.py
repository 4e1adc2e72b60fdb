"""Differential tests: revstore and a real etcd must respond alike."""
