"""Finds etcdctl, and sets its environment."""

from __future__ import annotations

import os

from tests.support.process import system_tool

ETCDCTL = system_tool("etcdctl")
NO_ETCDCTL = "no etcdctl on this machine (Debian: apt-get install etcd-client)"
ENV = {**os.environ, "ETCDCTL_API": "3"}
