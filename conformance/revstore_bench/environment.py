"""The environment of the servers and commands that a benchmark starts."""

from __future__ import annotations

import os

KEPT_VARIABLES = ("REVSTORE_KERNELS", "REVSTORE_PLUGINS", "ETCD_UNSUPPORTED_ARCH")
"""These describe the installation, and configure no store."""


def without_settings() -> dict[str, str]:
    """Return this process's variables, without those that configure a server.

    They are meant for the user's own server, and can name its directories or archive.
    """
    return {
        name: value
        for name, value in os.environ.items()
        if name in KEPT_VARIABLES or not name.startswith(("ETCD_", "REVSTORE_"))
    }
