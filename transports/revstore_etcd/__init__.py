"""The "etcd" transport: etcd's peer protocol, to form clusters with etcd servers."""
