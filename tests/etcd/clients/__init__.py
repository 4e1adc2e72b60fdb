"""Runs third-party etcd clients against both revstore and etcd."""
