"""Authenticator checks."""
