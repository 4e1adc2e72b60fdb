"""Checks of the TLS settings. One that is empty or ambiguous never lets anyone in."""

from __future__ import annotations

import re
from collections.abc import Sequence

from revstore.common.suggest import did_you_mean
from revstore.errors import PluginError
from revstore.plugin.manager import PluginManager
from revstore.plugin.schemes import has_tls
from revstore_member.server.config.builder import ConfigBuilder

LISTENERS = {
    "client": ("listen-client-urls", "listen-client-http-urls", "listen-metrics-urls"),
    "peer": ("listen-peer-urls",),
}
PREFIXES = {"client": "", "peer": "peer-"}


def uses_tls(config: ConfigBuilder) -> bool:
    """Return whether any listener has TLS."""
    return any(_uses_tls(config, side) for side in LISTENERS)


def drop_empty_items(config: ConfigBuilder) -> None:
    """Remove empty items from the allow lists; reject a list that has no others.

    A template with a missing variable produces such a list. It is harmless only where
    nothing uses TLS. Without cipher suites, the defaults apply, which etcd allows too.
    """
    in_use = {"cipher-suites": False}
    for side, prefix in PREFIXES.items():
        for name in _allow_lists(side):
            in_use[name] = _uses_tls(config, side) or config[f"{prefix}trusted-ca-file"]
    for name, is_used in in_use.items():
        items = tuple(item for item in config[name] if item.strip())
        if is_used and config[name] and not items:
            reason = "has only empty items; list what is allowed, or remove the setting"
            config.reject(name, reason)
        config.values[name] = items


def check(config: ConfigBuilder) -> None:
    """Report the TLS settings that contradict each other, or would have no effect."""
    for side in LISTENERS:
        _check_restrictions(config, side)
        _check_listeners(config, side)
    _check_plain_clients(config)
    _check_plain_peers(config)
    _check_limits(config)
    _check_origins(config)


def _allow_lists(side: str) -> tuple[str, str]:
    return f"{side}-cert-allowed-cn", f"{side}-cert-allowed-hostname"


def _uses_tls(config: ConfigBuilder, side: str) -> bool:
    urls = (url for name in LISTENERS[side] for url in config[name])
    return any(map(has_tls, urls))


def _check_restrictions(config: ConfigBuilder, side: str) -> None:
    prefix = PREFIXES[side]
    auth, ca = f"{prefix}client-cert-auth", f"{prefix}trusted-ca-file"
    for name in (auth, *_allow_lists(side), f"{side}-crl-file"):
        if config[name] and not config[ca]:
            config.reject(name, f"needs {ca}")
    is_self_signed = config["peer-auto-tls"] and not config["peer-cert-file"]
    if side == "peer" and is_self_signed and config[ca] and _uses_tls(config, side):
        reason = f"admits any peer, despite {ca}; set peer-cert-file, or remove {ca}"
        config.reject("peer-auto-tls", reason)


def _check_listeners(config: ConfigBuilder, side: str) -> None:
    prefix, listeners = PREFIXES[side], LISTENERS[side]
    cert, auto_tls = f"{prefix}cert-file", f"{prefix}auto-tls"
    auth = f"{prefix}client-cert-auth"
    if config[auto_tls] and config[cert]:
        config.warn(auto_tls, f"has no effect when {cert} is set")
    for name in listeners:
        secure = [url for url in config[name] if has_tls(url)]
        if secure and not config[cert] and not config[auto_tls]:
            config.reject(name, f"{secure[0]} needs {cert} and {prefix}key-file")
        # Metrics are exempt because Prometheus usually has no client certificate.
        needs_tls = config[auth] and name != "listen-metrics-urls"
        if needs_tls and len(secure) < len(config[name]):
            remedy = f"list only https URLs, or remove {auth}"
            reason = f"has a URL without TLS, but {auth} is set; {remedy}"
            config.reject(name, reason, auth)


def _restrictions(side: str) -> tuple[str, ...]:
    """Return the settings that refuse certificates; the CA comes last."""
    return *_allow_lists(side), f"{side}-crl-file", f"{PREFIXES[side]}trusted-ca-file"


def _check_plain_clients(config: ConfigBuilder) -> None:
    names = _restrictions("client")
    # A certificate may be meant for the metrics or the HTTP listener alone.
    unused = () if _uses_tls(config, "client") else ("cert-file", "auto-tls")
    listeners = {"listen-client-urls": (*names, *unused)}
    if config.values.get("enable-grpc-gateway"):
        listeners["listen-client-http-urls"] = names
    has_use = any(has_tls(url) for listener in listeners for url in config[listener])
    all_urls = [url for listener in listeners for url in config[listener]]
    # Nobody can listen in on a socket, so a certificate alone would add nothing there.
    harmless = unused if all(url.startswith("unix:") for url in all_urls) else ()
    for listener, settings in listeners.items():
        # File permissions guard a socket, which may serve beside a port with TLS.
        is_local = all(url.startswith("unix:") for url in config[listener])
        useful = names if has_use and is_local else harmless
        _check_plain_urls(config, listener, settings, useful)


def _check_plain_peers(config: ConfigBuilder) -> None:
    urls = config["listen-peer-urls"]
    certificates = ("peer-cert-file", "peer-client-cert-file", "peer-auto-tls")
    names = _restrictions("peer")
    if not any(map(has_tls, urls)):
        names += certificates
    if not any(config[name] for name in names) or not _has_peer_port(config):
        return
    members = config["initial-cluster"]
    others = (
        url for name in members if name != config["name"] for url in members[name]
    )
    # Behind a proxy that ends TLS, a member needs these only to call the others.
    for_dialing: tuple[str, ...] = ()
    if any(map(has_tls, others)):
        for_dialing = ("peer-trusted-ca-file", *certificates)
    _check_plain_urls(config, "listen-peer-urls", names, for_dialing)


def _has_peer_port(config: ConfigBuilder) -> bool:
    try:
        consensus = PluginManager().find("consensus", config["consensus"])
    except PluginError:
        return True  # ``plugin_problems`` reports it.
    return bool(consensus.capabilities.multi_member)


def _check_plain_urls(
    config: ConfigBuilder,
    listener: str,
    names: Sequence[str],
    useful: Sequence[str] = (),
) -> None:
    """Report the first of the TLS settings ``names`` that a plain URL escapes.

    Those in ``useful`` have a purpose elsewhere, and cause only a warning.
    """
    plain = [url for url in config[listener] if not has_tls(url)]
    name = next((name for name in names if config[name]), "")
    if not plain or not name:
        return
    # A running cluster that is being secured has both kinds of URL for a while.
    if len(plain) < len(config[listener]) or name in useful:
        config.warn(name, f"does not apply to {plain[0]}, which has no TLS")
        return
    # Changing a URL that is in use would cut the member off from its peers or clients.
    remedy = "add an https URL beside it if it is in use, or remove the TLS settings"
    if listener == "listen-client-http-urls":
        remedy = "or set enable-grpc-gateway=false if it is only for probes and metrics"
    config.warn_unsafe(
        f"{config.origins[name]}: {name} protects nothing on {listener}, which has no "
        f"URL with TLS; change {plain[0]} to https, {remedy}"
    )


def _check_origins(config: ConfigBuilder) -> None:
    for origin in config["cors"]:
        # Any site can put its page in a sandboxed frame, whose origin is null.
        if origin.lower() in ("*", "null"):
            reason = "lets every web page call this server; list your own sites instead"
            config.warn("cors", f"{origin!r} {reason}")
        elif not re.fullmatch(r"[\w+.-]+://[^/*]+/?", origin):
            reason = "matches no page; write it like https://app.example:8443"
            config.warn("cors", f"{origin!r} {reason}")


def _check_limits(config: ConfigBuilder) -> None:
    low, high = config["tls-min-version"], config["tls-max-version"]
    if high and low > high:
        config.reject("tls-min-version", f"{low} is above tls-max-version {high}")
    if config["cipher-suites"] and low == "TLS1.3":
        config.reject("cipher-suites", "cannot be set when only TLS 1.3 is enabled")
    for suite in config["cipher-suites"]:
        from revstore.common.ciphers import OPENSSL_NAMES

        if suite not in OPENSSL_NAMES:
            hint = did_you_mean(suite, OPENSSL_NAMES)
            config.reject("cipher-suites", f"lists unknown cipher suite {suite}{hint}")
