"""Backups in etcd's format: creating, verifying and loading them."""
