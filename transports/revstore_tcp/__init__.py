"""The "tcp" transport: a compact protocol for clients and for links between members."""
