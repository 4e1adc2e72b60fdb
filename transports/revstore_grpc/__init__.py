"""The "grpc" transport: gRPC on asyncio, based on revstore_http2."""
