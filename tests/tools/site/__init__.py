"""Builds the manual as a website; see ``docs/adr/0034-sphinx-builds-the-site.md``."""
