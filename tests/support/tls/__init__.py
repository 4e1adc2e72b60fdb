"""Certificates, and servers to present them to."""
