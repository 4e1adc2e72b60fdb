"""TLS, addresses, HTTP and tokens, compared with etcd 3.7 in one table."""
