"""DNS SRV discovery (``--discovery-srv``).

Each member has an SRV record, ``_etcd-server-ssl._tcp.DOMAIN`` (https) or
``_etcd-server._tcp.DOMAIN`` (http), that gives its host and peer port. Records contain
host names, so the local member's record is found by comparing resolved addresses.
"""

from __future__ import annotations

import importlib
from collections.abc import Callable, Iterable
from dataclasses import replace
from typing import Any, NamedTuple

from revstore.common import logs
from revstore.common.extras import install_hint
from revstore.common.resolver import resolve_all
from revstore.common.urls import url_host
from revstore.errors import ConfigError
from revstore_member.server.config.flags import ServerConfig
from revstore_member.server.config.formats import host_and_port

LOG = logs.get(__name__)

SERVICES = {"https": "etcd-server-ssl", "http": "etcd-server"}


class Record(NamedTuple):
    """One SRV record."""

    scheme: str
    host: str
    port: int

    @property
    def url(self) -> str:
        return f"{self.scheme}://{self.host}:{self.port}"


Resolve = Callable[[str, int], frozenset[str]]
"""Maps a host and port to IP addresses; empty if the host is unknown."""


def discover(config: ServerConfig, resolver: Any = None) -> ServerConfig:
    """Return the configuration with the members listed in DNS.

    ``resolver`` is a ``dns.resolver.Resolver`` and defaults to the system's.

    Raises:
        ConfigError: no record matches this member, or dnspython is not installed.
    """
    domain, suffix = config.get("discovery-srv"), config.get("discovery-srv-name")
    records = list(_lookup(domain, suffix, resolver))
    if not records:
        raise ConfigError(
            f"discovery-srv: {domain} has no SRV records for "
            f"{' or '.join(_name(service, suffix, domain) for service in SERVICES)}"
        )
    urls = config.initial_advertise_peer_urls
    # Look up all names at once, so that a dead member's name delays no other.
    addresses = resolve_all([*(r.host for r in records), *map(url_host, urls)])
    local = find_local_record(records, urls, lambda host, _: frozenset(addresses[host]))
    if local is None:
        raise ConfigError(
            "discovery-srv: none of "
            f"{', '.join(record.url for record in records)} matches "
            "initial-advertise-peer-urls; set them to this member's record"
        )
    # Records have no member names. Each member publishes its real one when it starts.
    others = (record.url for record in records if record != local)
    members = {config.name: (local.url,)}
    members |= {f"{config.name}-{n}": (url,) for n, url in enumerate(others)}
    LOG.info("found members in DNS", domain=domain, urls=[r.url for r in records])
    return replace(
        config, initial_cluster=members, initial_advertise_peer_urls=(local.url,)
    )


def find_local_record(
    records: Iterable[Record], urls: Iterable[str], resolve: Resolve
) -> Record | None:
    """Return the record that matches one of this member's URLs, if any."""
    local_addresses = {
        (url.partition(":")[0], port, address)
        for url in urls
        for host, port in [(url_host(url), host_and_port(url)[1])]
        for address in resolve(host, port)
    }
    for record in records:
        for address in resolve(record.host, record.port):
            if (record.scheme, record.port, address) in local_addresses:
                return record
    return None


def _name(scheme: str, suffix: str, domain: str) -> str:
    service = SERVICES[scheme] + (f"-{suffix}" if suffix else "")
    return f"_{service}._tcp.{domain}"


def _lookup(domain: str, suffix: str, resolver: Any) -> Iterable[Record]:
    try:
        dns: Any = importlib.import_module("dns.resolver")
    except ImportError as exc:
        hint = f"run: {install_hint('srv')}"
        raise ConfigError(f"discovery-srv requires dnspython; {hint}") from exc
    for scheme in SERVICES:
        name = _name(scheme, suffix, domain)
        try:
            answer = (resolver or dns.get_default_resolver()).resolve(name, "SRV")
        except (dns.NXDOMAIN, dns.NoAnswer):
            continue
        except Exception as exc:
            raise ConfigError(f"discovery-srv: cannot look up {name}: {exc}") from exc
        for record in sorted(answer, key=str):
            yield Record(scheme, str(record.target).rstrip("."), record.port)
