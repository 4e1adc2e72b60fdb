"""The ``/metrics`` page and the health probes."""
