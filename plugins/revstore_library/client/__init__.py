"""The client for revstore and etcd servers; ``revstore.client`` has its public names."""
