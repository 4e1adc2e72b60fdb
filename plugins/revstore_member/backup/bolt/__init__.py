"""bbolt's file format: the database inside etcd's snapshots and data directories."""
