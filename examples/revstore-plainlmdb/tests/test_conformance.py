"""Runs the conformance suite for this plugin."""

from revstore_conformance.testing import conformance_test

test_plainlmdb = conformance_test("plainlmdb")
