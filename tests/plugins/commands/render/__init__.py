"""Renderers, and the commands that use them."""
