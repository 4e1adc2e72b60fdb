"""The "segment" write-ahead log: etcd's file format, group commit, CRC-32C."""
