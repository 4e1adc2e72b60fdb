"""Leases: replicated grants and revocations, and expiry on the leader."""
