"""The "lmdb" backend: a B+tree."""
