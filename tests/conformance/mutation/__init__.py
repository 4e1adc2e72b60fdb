"""Measures which mutated plugins the conformance suite detects."""
