"""The library: the ``Store`` API, over an embedded member or a client."""
