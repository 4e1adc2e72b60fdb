"""Scripted HTTP/2 peers and traffic."""
