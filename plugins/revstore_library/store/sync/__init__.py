# Generated from revstore_library/store/aio/__init__.py by tests.tools.make_sync; do not edit.
"""The synchronous API."""
