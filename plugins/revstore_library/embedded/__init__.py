"""The embedded store: an in-process member running on its own thread."""
