"""Lists the sessions that were recorded against etcd."""

from __future__ import annotations

from tests.support.repository import REPOSITORY

SESSIONS = sorted((REPOSITORY / "tests/plugins/member/api/sessions").glob("*.txt"))
