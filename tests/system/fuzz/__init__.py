"""Fuzz tests that send unusual and malformed requests to a real server."""
