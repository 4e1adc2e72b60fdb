"""Reads ``open(profile=..., config=...)`` in the way that ``revstore serve`` does.

The environment is not read: its ``ETCD_`` variables are meant for some server.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

import msgspec

from revstore.common import logs
from revstore.common.paths import AnyPath, absolute_path
from revstore.errors import ConfigError
from revstore.plugin.kinds import Kind
from revstore_member.server.config.builder import DEFAULT_ORIGIN
from revstore_member.server.config.load import LoadedConfig, load_config
from revstore_member.server.member_settings import member_settings

LOG = logs.get(__name__)

OTHER_DEFAULTS = {
    "quota-backend-bytes": "quota_bytes",
    "warning-apply-duration": "slow_apply_s",
    "warning-unary-request-duration": "slow_request_s",
}
"""The flags, with their fields, whose defaults an embedded store does not share."""


class Configuration:
    """A profile, a configuration file, or both. Raises ConfigError if it is invalid."""

    def __init__(self, profile: str | None, file: AnyPath | None) -> None:
        self._flags = {} if profile is None else {"profile": profile}
        self._file = None if file is None else absolute_path(file)
        self._written = self._load({})
        config = self._written.config
        self.converts_backend = config.convert_backend
        self.layers = config.layer
        if len(config.initial_cluster) > 1 or config.initial_cluster_state != "new":
            raise ConfigError(
                f"{self._file} describes a cluster, but an embedded store is a single "
                "member; use the file with 'revstore serve', and call revstore.connect"
            )
        if config.restore_from:
            raise ConfigError(
                f"{self._file} sets restore-from, but only a server restores its "
                "directory at startup; call revstore.restore before you open the store"
            )
        if config.feature_flags.get("audit-log"):
            raise ConfigError(
                f"{self._file} sets audit-log, but only a server writes one; use the "
                "file with 'revstore serve' and call revstore.connect, or open the "
                "store with a file that lacks this setting"
            )

    def data_dir(self) -> Path:
        """Return the directory that a server with this configuration would use."""
        return Path(self._written.config.data_dir)

    def plugins(self, *, from_profile: bool) -> dict[Kind, str]:
        """Return the plugins that the profile selects, or else those of the file."""
        origins = self._written.origins
        return {
            kind: self._written.config.get(kind)
            for kind in self._written.plugin_options
            if origins[kind] != DEFAULT_ORIGIN
            and origins[kind].startswith("profile ") == from_profile
        }

    def backend_options(self, name: str) -> dict[str, Any]:
        """Return the options that a backend would get if it were selected."""
        return self._load({"backend": name}).plugin_options["backend"]

    def layer_options(self, names: Iterable[str]) -> dict[str, dict[str, Any]]:
        """Return the options that each layer would get if it were selected."""
        options = self._load({"layer": ",".join(names)}).optional_options
        return {name: each for (kind, name), each in options.items() if kind == "layer"}

    def settings(self, plugins: Mapping[Kind, str]) -> dict[str, Any]:
        """Return the ``MemberSettings`` fields that are set, for the given plugins."""
        loaded = self._load({str(kind): name for kind, name in plugins.items()})
        for warning in loaded.warnings:
            LOG.warn(warning)
        given = msgspec.structs.asdict(member_settings(loaded))
        unset = msgspec.structs.asdict(member_settings(load_config({}, {})))
        for flag, field in OTHER_DEFAULTS.items():
            if loaded.origins[flag] != DEFAULT_ORIGIN:
                # Even the server's default counts, if it is written.
                unset[field] = None
        return {name: value for name, value in given.items() if value != unset[name]}

    def _load(self, flags: Mapping[str, str]) -> LoadedConfig:
        return load_config({**self._flags, **flags}, {}, self._file)
