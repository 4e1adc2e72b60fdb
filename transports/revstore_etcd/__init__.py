"""The "etcd" transport: etcd's peer protocol, for clusters that include etcd."""
