"""Records a real store's calls as a workload.

Each source (``members``, ``outside``, ``program``) yields an ``Observation``, and
``summary`` turns any of them into a workload.
"""
