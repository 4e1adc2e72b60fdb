"""HTTP/2 and gRPC without I/O: bytes in, events and bytes out."""
