"""Comparisons of the compiled kernels with the Python that they replace."""
