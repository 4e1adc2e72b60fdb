"""Sets up a server's log, and writes into it why the server could not run."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from typing import Any

from revstore.common import logs
from revstore.errors import ConfigError, RevstoreError
from revstore_member.server.config.load import ConfigProblems

LOG = logs.get(__name__)


@contextmanager
def server_log(flags: Mapping[str, Any]) -> Iterator[None]:
    """Log as the flags say, including an exception that ends the block.

    Raises:
        ConfigError: an output cannot be used.
    """
    with _setup(flags, flags["log-outputs"]):
        try:
            yield
        except Exception as exc:
            is_expected = isinstance(exc, RevstoreError | OSError)
            reason = f"{exc}" if is_expected else f"{exc!r}"
            is_debugging = LOG.enabled(logs.LEVELS["debug"])
            LOG.fatal("revstore failed", error=reason, exc_info=is_debugging)
            raise


def log_problems(problems: ConfigProblems) -> None:
    """Log an invalid configuration, as far as its logging flags are usable."""
    if (flags := problems.flags) is None:
        return
    # The command prints the problems on stderr, in a form that is easier to read.
    outputs = [name for name in flags["log-outputs"] if name not in logs.STDERR_NAMES]
    if not outputs:
        return
    with suppress(ConfigError):
        try:
            log = _setup(flags, outputs)
        except ConfigError:  # The rotation may be what is invalid.
            log = _setup({**flags, "enable-log-rotation": False}, outputs)
        with log:
            LOG.fatal("failed to verify flags", error=f"{problems}")


def _setup(flags: Mapping[str, Any], outputs: list[str]) -> ExitStack:
    rotation = None
    if flags["enable-log-rotation"]:
        from revstore.common.log_rotation import parse_rotation

        rotation = parse_rotation(flags["log-rotation-config-json"])
    return logs.setup(flags["log-level"], flags["log-format"], outputs, rotation)
