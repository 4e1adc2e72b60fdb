"""The conformance suite, which tests a plugin against its contract.

Run it with ``revstore conformance run NAME``, or from pytest through
``revstore_conformance.testing``.
"""
