"""The page of the manual that lists the differences from etcd."""

from __future__ import annotations

from tests.support.repository import REPOSITORY

PAGE = REPOSITORY / "docs/reference/compatibility.md"
