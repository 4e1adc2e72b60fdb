"""Tests of the conformance suite, the simulator and the benchmarks."""
