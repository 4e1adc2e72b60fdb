"""Fault injection on clusters of real processes under load."""
