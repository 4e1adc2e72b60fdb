"""Tests of recording a workload."""
