"""Connection, TLS and peer management shared by all transports."""
