"""The "rocksdb" backend: an LSM tree."""
