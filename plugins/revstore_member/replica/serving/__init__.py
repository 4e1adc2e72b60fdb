"""The way of a request through the member: proposals, reads, leases and watches."""
