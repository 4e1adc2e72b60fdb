"""Discovery through another cluster (etcd: ``discovery-token``, v3 discovery).

The key layout matches etcd's, so etcd and revstore servers can find each other::

    /_etcd/registry/TOKEN/_config/size      number of members, written by the operator
    /_etcd/registry/TOKEN/members/ID        NAME=PEER-URL,... of each member

If more members register than the size allows, the earliest ones form the cluster.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from dataclasses import replace

from revstore.common import logs
from revstore.errors import ConfigError, Unavailable, UsageError
from revstore.interfaces.channel import ChannelTls
from revstore_library.client.aio import AsyncClient, connect
from revstore_member.replica.cluster.ids import member_id
from revstore_member.server.config.flags import ServerConfig
from revstore_member.server.config.formats import Format, format_value, parse_value

LOG = logs.get(__name__)

RETRY_S_MAX = 64.0

Members = Mapping[str, tuple[str, ...]]
"""Peer URLs by name."""


def discover(config: ServerConfig) -> ServerConfig:
    """Register this member, and wait until all members have registered.

    Raises:
        ConfigError: an endpoint is unusable, the size is missing, the cluster is full,
            or members conflict.
        ApiError: the cluster rejected a request.
    """
    members = asyncio.run(_discover(config))
    LOG.info("discovered all members", members=format_value(Format.CLUSTER, members))
    token = config.get("discovery-token")
    return replace(config, initial_cluster=members, initial_cluster_token=token)


async def _discover(config: ServerConfig) -> Members:
    retry_s = 1.0
    while True:
        try:
            return await _register_and_wait(config)
        except UsageError as exc:
            raise ConfigError(f"discovery-endpoints: {exc}") from exc
        except Unavailable as exc:
            LOG.warn("discovery failed, retrying", error=str(exc), retry_s=retry_s)
        await asyncio.sleep(retry_s)
        retry_s = min(2 * retry_s, RETRY_S_MAX)


async def _register_and_wait(config: ServerConfig) -> Members:
    token = config.get("discovery-token")
    prefix = f"/_etcd/registry/{token}"
    urls = config.initial_advertise_peer_urls
    local_key = f"{prefix}/members/{member_id(urls, token):x}"
    user, _, password = config.get("discovery-user").partition(":")
    async with await connect(
        config.get("discovery-endpoints"),
        user=user,
        password=config.get("discovery-password") or password,
        tls=_tls(config),
        timeout_s=config.get("discovery-request-timeout"),
        connect_timeout_s=config.get("discovery-dial-timeout"),
    ) as client:
        size = await _read_size(client, f"{prefix}/_config/size")
        registered = await _read_members(client, f"{prefix}/members/", size)
        if local_key not in registered and len(registered) == size:
            raise _cluster_full(config, size)
        put = await client.put(
            local_key, format_value(Format.CLUSTER, {config.name: urls})
        )
        async with client.watch(
            prefix=f"{prefix}/members/", start_revision=put.revision + 1
        ) as changes:
            while True:
                registered = await _read_members(client, f"{prefix}/members/", size)
                if len(registered) == size:
                    break
                LOG.info("waiting for members", found=len(registered), size=size)
                await changes.next_event()
    if local_key not in registered:
        raise _cluster_full(config, size)
    return _merge(registered)


async def _read_size(client: AsyncClient, key: str) -> int:
    pair = await client.get(key)
    text = pair.value.decode(errors="replace").strip() if pair else ""
    if not text.isdecimal() or int(text) < 1:
        raise ConfigError(
            f"discovery-token: the key {key} must hold the number of members, not "
            f"{text!r}; set it with etcdctl put"
        )
    return int(text)


async def _read_members(client: AsyncClient, prefix: str, size: int) -> dict[str, str]:
    """Return the first ``size`` registrations by key, oldest first."""
    pairs = [pair async for pair in client.range(prefix=prefix)]
    pairs.sort(key=lambda pair: pair.create_revision)
    return {pair.key.decode(): pair.value.decode() for pair in pairs[:size]}


def _merge(registered: Mapping[str, str]) -> Members:
    members: dict[str, tuple[str, ...]] = {}
    for key, text in registered.items():
        try:
            found: Members = parse_value(Format.CLUSTER, text.strip())
        except ValueError as exc:
            raise ConfigError(f"discovery-token: invalid key {key}: {exc}") from exc
        taken = {url for urls in members.values() for url in urls}
        for name, urls in found.items():
            if name in members or taken & set(urls):
                raise ConfigError(
                    f"discovery-token: two members share the name {name} or the URLs "
                    f"{', '.join(urls)}; change one and use a new token"
                )
        members |= found
    return members


def _cluster_full(config: ServerConfig, size: int) -> ConfigError:
    token = config.get("discovery-token")
    return ConfigError(
        f"discovery-token: {size} other members have registered with the token "
        f"{token}, so the cluster is full; use a new token, or add "
        "this member with etcdctl member add"
    )


def _tls(config: ServerConfig) -> ChannelTls | None:
    files: tuple[str, str, str] = (
        config.get("discovery-cacert"),
        config.get("discovery-cert"),
        config.get("discovery-key"),
    )
    if config.get("discovery-insecure-transport") and not any(files):
        return None
    skips_verify = config.get("discovery-insecure-skip-tls-verify")
    return ChannelTls(*files, insecure_skip_verify=skips_verify)
