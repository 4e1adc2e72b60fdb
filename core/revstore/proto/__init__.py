"""Generated etcd messages, registered in a private descriptor pool."""
