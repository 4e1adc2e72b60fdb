"""Records a real store's calls as a workload.

Each source (``members``, ``estimate``, ``program``) yields an ``Observation``.
``prefixes`` divides its keys into groups, and ``summary`` turns those into a workload.
"""
