"""Simulates whole clusters on a virtual clock, network and disk.

Two rules keep runs reproducible:

1. No wall clock, threads, sockets or global randomness. Each component gets its own
   ``Random``, derived from the run's seed, so adding one does not disturb the others.
2. Never iterate over a set: the order differs between processes.
"""
