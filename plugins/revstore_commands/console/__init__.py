"""``revstore ui``: a web console for revstore and etcd, served on loopback.

The console is a client of the cluster. ``static`` has the pages; ``server`` serves them
with a JSON API, and ``guard`` decides who may use it.
"""
