"""The "grpcio" transport: the etcd v3 API on grpcio."""
