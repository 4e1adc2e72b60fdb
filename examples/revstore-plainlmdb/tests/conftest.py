"""Stops the tests of revstore-plainlmdb with advice if revstore is missing."""

from importlib.util import find_spec

import pytest


def pytest_configure():
    if find_spec("revstore") is None:
        raise pytest.UsageError(
            "revstore is not installed, and it is not on PyPI. Name its source in the "
            "'test' extra of pyproject.toml, and run: pip install -e '.[test]'"
        )
