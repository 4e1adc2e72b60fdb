"""The flags of automatic membership and of discovery, and their rules."""

from __future__ import annotations

from collections.abc import Collection
from typing import TYPE_CHECKING

from revstore_member.server.config.formats import Format
from revstore_member.server.config.setting import CLUSTER, Protection

if TYPE_CHECKING:
    from revstore_member.server.config.builder import ConfigBuilder

_setting = CLUSTER.setting

SETTINGS = {
    "auto-membership": _setting(
        False,
        "Create, join, rejoin or leave the cluster as needed; initial-cluster lists "
        "the wanted members.",
    ),
    "previous-cluster": _setting(
        {},
        "The members before a scale-down; while initial-cluster omits one of them, "
        "no cluster is created.",
        Format.CLUSTER,
    ),
    "force-new-cluster-once": _setting(
        0,
        "With auto-membership, force a new cluster if the peers have no leader, and "
        "this number is higher than at any earlier start.",
        low=0,
    ),
    "discovery-srv": _setting(
        "", "Domain for DNS SRV discovery; replaces initial-cluster."
    ),
    "discovery-srv-name": _setting("", "SRV service name suffix."),
    "discovery-token": _setting(
        "", "Token for v3 discovery; replaces initial-cluster."
    ),
    "discovery-endpoints": _setting((), "Discovery cluster URLs."),
    "discovery-dial-timeout": _setting(
        2.0, "Timeout for connecting to the discovery cluster.", low=0.001, zero=True
    ),
    "discovery-request-timeout": _setting(
        5.0, "Timeout for requests to the discovery cluster.", low=0.001, zero=True
    ),
    "discovery-insecure-transport": _setting(
        True,
        "Connect to the discovery cluster without TLS.",
        protection=Protection.WHEN_OFF,
    ),
    "discovery-insecure-skip-tls-verify": _setting(
        False,
        "Skip verifying the discovery cluster's certificate.",
        protection=Protection.WHEN_OFF,
    ),
    "discovery-cert": _setting(
        "",
        "Certificate for the discovery cluster (PEM).",
        Format.PATH,
        protection=Protection.KEY_PAIR,
    ),
    "discovery-key": _setting(
        "",
        "Private key for discovery-cert (PEM).",
        Format.PATH,
        protection=Protection.KEY_PAIR,
    ),
    "discovery-cacert": _setting(
        "",
        "CA bundle used to verify the discovery cluster.",
        Format.PATH,
        protection=Protection.RESTRICTION,
    ),
    "discovery-user": _setting(
        "", "USER[:PASSWORD] for the discovery cluster.", is_secret=True
    ),
    "discovery-password": _setting("", "Password for discovery-user.", is_secret=True),
}


def omits_members(members: Collection[str], previous: Collection[str]) -> bool:
    """Return whether a list of members lacks a name of the previous list."""
    return any(name not in members for name in previous)


def check(config: ConfigBuilder) -> None:
    """Reject the flags that conflict, and derive those that follow from others."""
    if omits_members(config["initial-cluster"], config["previous-cluster"]):
        # The omitted members may be the only ones with data, so create no cluster.
        config.derive("initial-cluster-state", "existing", "previous-cluster")
    config.require_together("discovery-token", "discovery-endpoints")
    config.require_together("discovery-cert", "discovery-key")
    config.allow_one_of("initial-cluster", "discovery-srv", "discovery-token")
    config.allow_one_of("auto-membership", "discovery-srv")
    config.allow_one_of("auto-membership", "discovery-token")
    config.allow_one_of("force-new-cluster", "force-new-cluster-once")
    if config["discovery-token"] and config["initial-cluster-state"] != "new":
        reason = "must be new with discovery-token; use initial-cluster to join"
        config.reject("initial-cluster-state", reason)
    if config["force-new-cluster-once"] and not config["auto-membership"]:
        config.reject("force-new-cluster-once", "needs auto-membership")
    _check_plain_discovery(config)


def _check_plain_discovery(config: ConfigBuilder) -> None:
    """Warn about TLS settings that an ``http`` endpoint would ignore."""
    name = next(filter(config.values.get, ("discovery-cacert", "discovery-cert")), "")
    plain = [url for url in config["discovery-endpoints"] if url.startswith("http://")]
    if name and plain:
        config.warn_unsafe(
            f"{config.origins[name]}: {name} protects nothing at {plain[0]}; change "
            "that URL to https, or remove the TLS settings"
        )
