"""Cross-setting validation, and defaults that depend on other settings.

We reject and warn about the same combinations as etcd.
"""

from __future__ import annotations

import re
from contextlib import suppress
from pathlib import Path

from revstore.common.url_secrets import split_url
from revstore.common.urls import same_urls
from revstore.errors import ConfigError
from revstore_member.server import features
from revstore_member.server.config import security, unsupported
from revstore_member.server.config.builder import ConfigBuilder
from revstore_member.server.config.formats import (
    Format,
    host_and_port,
    parse_retention,
    parse_value,
)

HEARTBEATS_PER_ELECTION_MIN = 5
_ETCD_SCHEMES = ("http:", "https:", "unix:", "unixs:")
_PEER_URLS = "initial-advertise-peer-urls"
_RESTORE_URL_FLAGS = (
    "restore-to-time",
    "restore-to-revision",
    "restore-timeline",
    "restore-key-file",
)


def default_data_dir(name: str) -> str:
    """Return the directory of a member that has no ``data-dir``."""
    return str(parse_value(Format.PATH, f"./{name}.revstore"))


def has_data(data_dir: str) -> bool:
    """Return whether a directory holds a store."""
    from revstore_member.replica.startup import manifest

    with suppress(OSError, ValueError):  # Startup reports an unusable directory.
        return manifest.has_data(Path(data_dir))
    return False


def derive_defaults(config: ConfigBuilder) -> None:
    """Fill in the values that depend on other settings."""
    config.values["cipher-suites"] = tuple(map(str.upper, config["cipher-suites"]))
    security.drop_empty_items(config)
    if "\0" in config["name"]:
        config.reject("name", "contains a NUL character")
    elif not config["data-dir"]:
        config.derive("data-dir", default_data_dir(config["name"]), "name")
    listen, advertise = "listen-client-urls", "advertise-client-urls"
    if config.is_set(listen) and not config.is_set(advertise):
        # etcd clients read the member list, and do not understand plugins' schemes.
        urls = tuple(url for url in config[listen] if url.startswith(_ETCD_SCHEMES))
        config.derive(advertise, urls or config[listen], listen)
    if not config["initial-cluster"]:
        members = {config["name"]: config[_PEER_URLS]}
        config.derive("initial-cluster", members, f"name and {_PEER_URLS}")
    retention, mode = "auto-compaction-retention", config["auto-compaction-mode"]
    if config.is_set(retention):
        text = config[retention].strip()
        if mode == "periodic" and re.fullmatch(r"[1-9]\d{3,}", text):
            reason = "hours is unusually long; add a unit, or use revision mode"
            config.warn(retention, f"of {text} {reason}")
        try:
            config.values[retention] = parse_retention(mode, text)
        except ValueError as exc:
            unit = "revisions" if mode == "revision" else "hours, or a duration like 5m"
            config.reject(retention, f"must be a number of {unit} ({mode} mode): {exc}")


def check(config: ConfigBuilder) -> None:
    """Report invalid and questionable combinations of settings."""
    for name in ("name", "backend", "wal", "consensus", "transport", "peer-transport"):
        if not config[name].strip():
            config.reject(name, "must not be empty")
    for feature in features.installed().settings:
        if feature.check is not None:
            feature.check(config)
    for prefix in ("", "peer-", "peer-client-"):
        config.require_together(f"{prefix}cert-file", f"{prefix}key-file")
    config.allow_one_of("restore-to-time", "restore-to-revision")
    config.allow_one_of("client-cert-allowed-cn", "client-cert-allowed-hostname")
    config.allow_one_of("peer-cert-allowed-cn", "peer-cert-allowed-hostname")
    _check_urls(config)
    _check_cluster(config)
    _check_restore(config)
    security.check(config)
    _check_gates(config)
    _check_token(config)
    _check_rotation(config)
    _check_plausible(config)
    if config["unsafe-no-fsync"]:
        config.warn("unsafe-no-fsync", "loses acknowledged writes on power failure")
    if config["max-request-bytes"] > 10 * 1024**2:
        config.warn("max-request-bytes", "exceeds 10 MiB; large requests delay others")
    if config["quota-backend-bytes"] > 8 * 1024**3:
        config.warn("quota-backend-bytes", "exceeds the 8 GiB that etcd recommends")
    mode, retention = "auto-compaction-mode", "auto-compaction-retention"
    if config.is_set(mode) and not config[retention]:
        config.warn(mode, f"has no effect without {retention}")


def _check_plausible(config: ConfigBuilder) -> None:
    for name, setting in config.settings.items():
        is_written = config.is_set(name) and not config.is_derived(name)
        if is_written and (reason := setting.doubt(config[name])):
            config.warn(name, reason)


def _check_urls(config: ConfigBuilder) -> None:
    for name in ("listen-client-urls", "listen-peer-urls", _PEER_URLS):
        if not config[name]:
            config.reject(name, "needs at least one URL")
    for name in ("advertise-client-urls", _PEER_URLS):
        # etcd accepts an explicit wildcard, and single-member containers often use one.
        report = config.reject if config.is_derived(name) else config.warn
        for url in config[name]:
            host, _ = host_and_port(url)
            if host in ("0.0.0.0", "::") and not url.startswith("unix"):
                report(name, f"{url} is not routable; set it to this machine's address")
    owners: dict[tuple[str, int], str] = {}
    for name in security.LISTENERS["client"]:
        for url in config[name]:
            address = host_and_port(url)
            if url.startswith("unix") or address[1] == 0:
                continue
            if address in owners:
                config.reject(name, f"{url} is already in {owners[address]}")
            owners[address] = name


def _check_cluster(config: ConfigBuilder) -> None:
    name, members, urls = config["name"], config["initial-cluster"], config[_PEER_URLS]
    if "," in name or "=" in name:
        config.reject("name", "must not contain ',' or '='")
    if has_data(config["data-dir"]):
        pass  # As in etcd, the stored member list replaces initial-cluster.
    elif name not in members:
        reason = f"lists {', '.join(members)} but not this member ({name!r})"
        config.reject("initial-cluster", f"{reason}; set name or add {name}=URL")
    elif not same_urls(members[name], urls):
        config.reject(
            "initial-cluster",
            f"lists {name} at {', '.join(members[name])}, but {_PEER_URLS} is "
            f"{', '.join(urls)}; they must match",
        )
    heartbeat, election = config["heartbeat-interval"], config["election-timeout"]
    if election < HEARTBEATS_PER_ELECTION_MIN * heartbeat:
        reason = (
            f"({election} ms) must be at least {HEARTBEATS_PER_ELECTION_MIN} times "
            f"heartbeat-interval ({heartbeat} ms)"
        )
        config.reject("election-timeout", reason, "heartbeat-interval")


def _check_restore(config: ConfigBuilder) -> None:
    """Check only the flags, because the source may be gone once it has been used."""
    source = config["restore-from"]
    is_url = split_url(source) is not None  # This also hides its credentials.
    for name in (*_RESTORE_URL_FLAGS, "restore-bump-revision"):
        if config[name] and not source:
            config.reject(name, "needs restore-from")
        elif config[name] and name in _RESTORE_URL_FLAGS and not is_url:
            config.reject(name, "needs an archive's URL, but restore-from is a path")


def _check_gates(config: ConfigBuilder) -> None:
    for gate, enabled in sorted(config["feature-gates"].items()):
        reason = unsupported.GATES.get(gate)
        if reason is None:
            known = ", ".join(unsupported.GATES)
            config.reject("feature-gates", f"lists unknown gate {gate}; valid: {known}")
        elif reason and enabled != (reason == unsupported.ALWAYS):
            config.warn("feature-gates", f"{gate} has no effect: {reason}")


def _check_token(config: ConfigBuilder) -> None:
    if config["auth-token"] == "simple":
        return
    from revstore_member.state.auth.token_kinds import check_tokens

    try:
        check_tokens(config["auth-token"])
    except ConfigError as exc:
        config.problems.append(f"{config.origins['auth-token']}: {exc}")


def _check_rotation(config: ConfigBuilder) -> None:
    if not config["enable-log-rotation"]:
        return
    from revstore.common.log_rotation import parse_rotation, unknown_settings

    name = "log-rotation-config-json"
    try:
        parse_rotation(config[name])
    except ConfigError as exc:
        is_object = config[name].lstrip().startswith("{")
        reason = exc.__cause__ if is_object else "it takes a JSON object, not a file"
        config.reject(name, f"is invalid: {reason}")
    else:
        for key in unknown_settings(config[name]):
            config.warn(name, f"has the unknown key {key!r}, which is ignored")
