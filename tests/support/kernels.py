"""Skips a test if the compiled kernels are not in use."""

import pytest

from revstore.common import kernels

needs_kernels = pytest.mark.skipif(
    kernels.status() != kernels.IN_USE, reason=f"kernels: {kernels.status()}"
)
