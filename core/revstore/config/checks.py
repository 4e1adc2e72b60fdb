"""Checks across settings, and defaults that depend on other settings.

Invariants:

1. ``derive`` sets missing values; ``check`` changes nothing.
2. Combinations that etcd rejects are errors, and those that etcd warns about are
   warnings.
"""

from __future__ import annotations

from difflib import get_close_matches

from revstore.common.ciphers import OPENSSL_NAMES
from revstore.common.logs import parse_rotation
from revstore.config import foreign
from revstore.config.forms import Form, from_text, host_and_port, retention, to_text
from revstore.config.layers import Layers
from revstore.errors import ConfigError

HEARTBEATS_PER_ELECTION = 5
REQUEST_BYTES_USUAL = 10 * 1024 * 1024
QUOTA_BYTES_USUAL = 8 * 1024**3
_DERIVED = "derived from "
_ALL_INTERFACES = ("0.0.0.0", "::")
_CLIENT_CERT_SETTINGS = {
    "": ("client-cert-allowed-cn", "client-cert-allowed-hostname", "client-crl-file"),
    "peer-": ("peer-cert-allowed-cn", "peer-cert-allowed-hostname", "peer-crl-file"),
}
"""Settings that verify client certificates, and therefore need a trusted CA."""


def derive(layers: Layers) -> None:
    """Set the defaults that depend on other settings."""
    values = layers.values
    if not values["data-dir"]:
        values["data-dir"] = from_text(Form.PATH, f"./{values['name']}.revstore")
        layers.origins["data-dir"] = f"{_DERIVED}name"
    if not layers.given("advertise-client-urls") and layers.given("listen-client-urls"):
        urls = values["listen-client-urls"]
        # etcd clients read the member list and do not support other schemes.
        plain = tuple(url for url in urls if not url.startswith("tcp"))
        values["advertise-client-urls"] = plain or urls
        layers.origins["advertise-client-urls"] = f"{_DERIVED}listen-client-urls"
    if not values["initial-cluster"]:
        urls = values["initial-advertise-peer-urls"]
        values["initial-cluster"] = {values["name"]: urls}
        layers.origins["initial-cluster"] = (
            f"{_DERIVED}name and initial-advertise-peer-urls"
        )
    _derive_retention(layers)


def _derive_retention(layers: Layers) -> None:
    given = layers.values["auto-compaction-retention"]
    if not isinstance(given, str):
        return
    layers.values["auto-compaction-retention"] = 0.0
    mode = layers.values["auto-compaction-mode"]
    try:
        kept = retention(mode, given)
    except ValueError as exc:
        origin = layers.origins["auto-compaction-retention"]
        unit = "revisions" if mode == "revision" else "hours, or a duration like 30m"
        layers.problem(
            origin,
            f"auto-compaction-retention: {exc}; mode {mode} takes a number of {unit}",
        )
        return
    layers.values["auto-compaction-retention"] = kept


def check(layers: Layers) -> None:
    """Report invalid and questionable combinations of settings."""
    _check_names(layers)
    _check_times(layers)
    _check_urls(layers)
    _check_discovery(layers)
    _check_cluster(layers)
    _check_tls(layers)
    _check_names_in_certificates(layers)
    _check_tls_limits(layers)
    _check_gates(layers)
    _check_token(layers)
    _check_rotation(layers)
    _warn(layers)


def _check_names(layers: Layers) -> None:
    for name in ("name", "backend", "wal", "consensus", "transport", "peer-transport"):
        value = layers.values[name]
        if not value.strip():
            layers.problem(layers.origins[name], f"{name} must not be empty")
    if "," in layers.values["name"] or "=" in layers.values["name"]:
        layers.problem(layers.origins["name"], "name must not contain ',' or '='")


def _check_times(layers: Layers) -> None:
    heartbeat = layers.values["heartbeat-interval"]
    election = layers.values["election-timeout"]
    if election < HEARTBEATS_PER_ELECTION * heartbeat:
        layers.problem(
            _origin(layers, "election-timeout", "heartbeat-interval"),
            f"election-timeout ({election} ms) must be at least "
            f"{HEARTBEATS_PER_ELECTION} times heartbeat-interval ({heartbeat} ms)",
        )


def _check_urls(layers: Layers) -> None:
    for name in (
        "listen-client-urls",
        "listen-peer-urls",
        "initial-advertise-peer-urls",
    ):
        if not layers.values[name]:
            layers.problem(layers.origins[name], f"{name} needs at least one URL")
    for name in ("advertise-client-urls", "initial-advertise-peer-urls"):
        for url in layers.values[name]:
            if url.startswith("unix") or host_and_port(url)[0] not in _ALL_INTERFACES:
                continue
            text = (
                f"{name}: {url} cannot be reached by others; set {name} to an address "
                "of this machine"
            )
            if layers.origins[name].startswith(_DERIVED):
                layers.problem(layers.origins[name], text)
            else:
                # Accepted by etcd, and common in containers with a single member.
                layers.warnings.append(f"{layers.origins[name]}: {text}")
    seen: dict[tuple[str, int], str] = {}
    for name in (
        "listen-client-urls",
        "listen-client-http-urls",
        "listen-metrics-urls",
    ):
        for url in layers.values[name]:
            address = host_and_port(url)
            if url.startswith("unix") or address[1] == 0:
                continue
            if address in seen:
                layers.problem(
                    layers.origins[name], f"{name}: {url} is in {seen[address]} already"
                )
            seen[address] = name


def _check_discovery(layers: Layers) -> None:
    sources = ("initial-cluster", "discovery-srv", "discovery-token")
    given = [
        name
        for name in sources
        if layers.values[name] and not layers.origins[name].startswith(_DERIVED)
    ]
    if len(given) > 1:
        layers.problem(
            layers.origins[given[1]],
            f"{given[1]} and {given[0]} are mutually exclusive",
        )
    _check_pair(layers, "discovery-token", "discovery-endpoints")
    _check_pair(layers, "discovery-cert", "discovery-key")
    state = layers.values["initial-cluster-state"]
    if layers.values["discovery-token"] and state != "new":
        layers.problem(
            layers.origins["initial-cluster-state"],
            "discovery-token is for new clusters; to join an existing one give "
            "initial-cluster",
        )


def _check_cluster(layers: Layers) -> None:
    members = layers.values["initial-cluster"]
    name = layers.values["name"]
    if not layers.given("initial-cluster"):
        return
    if name not in members:
        layers.problem(
            _origin(layers, "initial-cluster", "name"),
            f"initial-cluster names {', '.join(members)} but not this member "
            f"({name!r}); set name or add {name}=URL",
        )
        return
    advertised = layers.values["initial-advertise-peer-urls"]
    if sorted(members[name]) != sorted(advertised):
        layers.problem(
            _origin(layers, "initial-cluster", "initial-advertise-peer-urls"),
            f"initial-cluster gives {name} the URLs {', '.join(members[name])} but "
            f"initial-advertise-peer-urls says {', '.join(advertised)}; they "
            "must match",
        )


def _check_tls(layers: Layers) -> None:
    values = layers.values
    for prefix, listen in (
        ("", ("listen-client-urls", "listen-client-http-urls", "listen-metrics-urls")),
        ("peer-", ("listen-peer-urls",)),
    ):
        certificate = values[f"{prefix}cert-file"]
        _check_pair(layers, f"{prefix}cert-file", f"{prefix}key-file")
        auth = f"{prefix}client-cert-auth"
        for name in (auth, *_CLIENT_CERT_SETTINGS[prefix]):
            if values[name] and not values[f"{prefix}trusted-ca-file"]:
                layers.problem(
                    layers.origins[name], f"{name} needs {prefix}trusted-ca-file"
                )
        auto_tls = values[f"{prefix}auto-tls"]
        if auto_tls and certificate:
            layers.warnings.append(
                f"{layers.origins[f'{prefix}auto-tls']}: {prefix}auto-tls has no effect "
                f"beside {prefix}cert-file"
            )
        for name in listen:
            secure = [
                url
                for url in values[name]
                if url.startswith(("https", "unixs", "tcps"))
            ]
            if secure and not certificate and not auto_tls:
                layers.problem(
                    layers.origins[name],
                    f"{name}: {secure[0]} needs {prefix}cert-file and {prefix}key-file",
                )
            if certificate and not secure and name == listen[0]:
                layers.warnings.append(
                    f"{layers.origins[f'{prefix}cert-file']}: {prefix}cert-file is not "
                    f"used: {name} has no https URL"
                )
            # Prometheus usually has no certificate.
            open_to_all = len(secure) < len(values[name])
            if values[auth] and open_to_all and name != "listen-metrics-urls":
                layers.problem(
                    _origin(layers, name, auth),
                    f"{auth} is set but {name} has a URL without TLS; use only https",
                )


def _check_names_in_certificates(layers: Layers) -> None:
    for callers in ("client", "peer"):
        names, hosts = f"{callers}-cert-allowed-cn", f"{callers}-cert-allowed-hostname"
        if layers.values[names] and layers.values[hosts]:
            layers.problem(
                layers.origins[hosts],
                f"{hosts} and {names} are mutually exclusive",
            )
    _check_pair(layers, "peer-client-cert-file", "peer-client-key-file")


def _check_pair(layers: Layers, first: str, second: str) -> None:
    if bool(layers.values[first]) != bool(layers.values[second]):
        layers.problem(
            _origin(layers, first, second),
            f"{first} and {second} must be set together",
        )


def _check_tls_limits(layers: Layers) -> None:
    version_min, version_max = (
        layers.values["tls-min-version"],
        layers.values["tls-max-version"],
    )
    if version_max and version_min > version_max:
        layers.problem(
            _origin(layers, "tls-min-version", "tls-max-version"),
            f"tls-min-version {version_min} is above tls-max-version {version_max}",
        )
    suites = layers.values["cipher-suites"]
    origin = layers.origins["cipher-suites"]
    if suites and version_min == "TLS1.3":
        layers.problem(
            origin, "cipher-suites are for TLS 1.2; leave them out with TLS1.3 alone"
        )
    for suite in suites:
        if suite not in OPENSSL_NAMES:
            close = get_close_matches(suite, OPENSSL_NAMES, n=1)
            hint = f"; did you mean {close[0]}?" if close else ""
            layers.problem(
                origin, f"cipher-suites: there is no cipher suite {suite}{hint}"
            )


def _check_gates(layers: Layers) -> None:
    gates, origin = layers.values["feature-gates"], layers.origins["feature-gates"]
    unknown = sorted(set(gates) - set(foreign.GATES))
    if unknown:
        layers.problem(
            origin,
            f"feature-gates: there is no feature {', '.join(unknown)}; the features "
            f"are {', '.join(sorted(foreign.GATES))}",
        )
    for name, on in sorted(gates.items()):
        reason = foreign.GATES.get(name)
        if reason and on != (reason == foreign.ALWAYS):
            layers.warnings.append(
                f"{origin}: feature-gates: {name} has no effect: {reason}"
            )


def _check_token(layers: Layers) -> None:
    spec = layers.values["auth-token"]
    if spec == "simple":
        return
    from revstore.state.auth.token_kinds import check_tokens

    try:
        check_tokens(spec)
    except ConfigError as exc:
        layers.problem(layers.origins["auth-token"], str(exc))


def _check_rotation(layers: Layers) -> None:
    if not layers.values["enable-log-rotation"]:
        return
    origin = layers.origins["log-rotation-config-json"]
    try:
        rotation = parse_rotation(layers.values["log-rotation-config-json"])
    except ConfigError as exc:
        layers.problem(origin, str(exc))
        return
    if rotation.maxage or rotation.localtime or rotation.compress:
        layers.warnings.append(
            f"{origin}: log-rotation-config-json: maxage, localtime and compress have "
            "no effect here; files are rotated by maxsize and kept by maxbackups"
        )


def _warn(layers: Layers) -> None:
    values = layers.values
    if values["unsafe-no-fsync"]:
        layers.warnings.append(
            f"{layers.origins['unsafe-no-fsync']}: unsafe-no-fsync: a power cut loses "
            "acknowledged data"
        )
    if values["max-request-bytes"] > REQUEST_BYTES_USUAL:
        layers.warnings.append(
            f"{layers.origins['max-request-bytes']}: max-request-bytes is above 10 MiB; "
            "large requests delay all others"
        )
    if values["quota-backend-bytes"] > QUOTA_BYTES_USUAL:
        layers.warnings.append(
            f"{layers.origins['quota-backend-bytes']}: quota-backend-bytes is above "
            "8 GiB, more than etcd recommends"
        )
    if layers.given("auto-compaction-mode") and not values["auto-compaction-retention"]:
        mode = to_text(Form.TEXT, values["auto-compaction-mode"])
        layers.warnings.append(
            f"{layers.origins['auto-compaction-mode']}: auto-compaction-mode={mode} does "
            "nothing without auto-compaction-retention"
        )


def _origin(layers: Layers, *names: str) -> str:
    """Return the source of the first of these settings that was given."""
    for name in names:
        if layers.given(name):
            return layers.origins[name]
    return layers.origins[names[0]]
