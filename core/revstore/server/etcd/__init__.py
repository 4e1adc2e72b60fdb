"""Support for mixed clusters: etcd's peer requests and snapshot format."""
