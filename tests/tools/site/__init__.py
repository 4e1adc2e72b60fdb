"""Builds the manual as a website; see "The site" in ``CONTRIBUTING.md``."""
