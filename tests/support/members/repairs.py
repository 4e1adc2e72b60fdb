"""Sets a member's files aside, interrupts that, and observes the repair."""

from __future__ import annotations

import os
from itertools import count
from pathlib import Path
from unittest.mock import patch

from revstore.proto import rpc_pb2
from revstore_member.replica.cluster.announcement import announce
from revstore_member.replica.damage import repair_files as files
from revstore_member.replica.startup.start import RejoinInfo
from tests.support.members.virtual_cluster import VirtualCluster, VirtualMember

BACKEND = "lmdb"


def announced(cluster: VirtualCluster) -> VirtualCluster:
    for member in cluster.up:
        announce(member.replica, lambda: None)
    cluster.advance(0.2)
    return cluster


def replace_files(member: VirtualMember) -> None:
    identity = RejoinInfo(member.id, member.replica.cluster_id)
    backend = member.replica.settings.backend.name
    member.crash()
    files.RepairFiles(member.path, None, backend).set_aside(keep_log=False)
    member.start(joining=identity, unix_time=member.clock.time)


def value(member: VirtualMember, key: bytes) -> bytes:
    response = member.request("KV/Range", rpc_pb2.RangeRequest(key=key))
    return rpc_pb2.RangeResponse.FromString(response).kvs[0].value


class Killed(BaseException):
    pass


def dying_at(step: int):
    """Raise ``Killed`` inside the block, before the directory change with this number."""
    steps = count()

    def dying(function):
        def call(*args, **options):
            if next(steps) == step:
                raise Killed
            return function(*args, **options)

        return call

    names = ("rename", "mkdir", "rmdir", "symlink")
    return patch.multiple(os, **{name: dying(getattr(os, name)) for name in names})


def set_aside_until(step: int, data_dir: Path, wal_dir: Path | None) -> bool:
    """Set the files aside, dying before a directory change; return True if done."""
    try:
        with dying_at(step):
            files.RepairFiles(data_dir, wal_dir, BACKEND).set_aside(keep_log=False)
    except Killed:
        return False
    return True
