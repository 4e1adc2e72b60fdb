"""A stand-in for the system's resolver, whose names can hang."""

from __future__ import annotations

import socket
import threading
from collections import Counter
from typing import Any, Self

import pytest

from revstore.common import resolver


class FakeDns:
    """Answers all lookups of this process while the ``with`` block runs."""

    def __init__(self) -> None:
        self.addresses = {"localhost": ["127.0.0.1"]}
        self.names: dict[str, str] = {}
        """The reverse zone."""
        self.stuck: set[str] = set()
        """Lookups of these names and addresses wait for ``release``."""
        self.release = threading.Event()
        self.queries: Counter[str] = Counter()
        self._patch = pytest.MonkeyPatch()
        self._real = socket.getaddrinfo

    def __enter__(self) -> Self:
        self._patch.setattr(socket, "getaddrinfo", self._getaddrinfo)
        self._patch.setattr(socket, "gethostbyaddr", self._gethostbyaddr)
        self._patch.setattr(resolver, "_lookups", {})
        return self

    def __exit__(self, *_: object) -> None:
        self.release.set()
        self._patch.undo()

    def _query(self, subject: str, zone: dict[str, Any]) -> Any:
        self.queries[subject] += 1
        if subject in self.stuck:
            self.release.wait()
        if subject not in zone:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return zone[subject]

    def _getaddrinfo(self, host: str, port: Any, *args: Any, **options: Any) -> Any:
        hosts = [host]
        if not resolver.normalize_ip(host):
            hosts = self._query(host.rstrip("."), self.addresses)
        return [i for host in hosts for i in self._real(host, port, *args, **options)]

    def _gethostbyaddr(self, address: str) -> tuple[str, list[str], list[str]]:
        return self._query(address, self.names), [], [address]
