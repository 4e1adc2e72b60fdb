"""``revstore demo``: a local cluster to try revstore with."""
