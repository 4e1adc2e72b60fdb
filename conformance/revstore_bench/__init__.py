"""Benchmarks for revstore and its backends."""
