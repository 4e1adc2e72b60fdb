"""Feeds the applied changes to the listeners that ask for them."""
