"""The "tcp" transport: a compact binary protocol for clients and peers."""
