"""The "grpc" transport: gRPC on asyncio, built on revstore_http2."""
