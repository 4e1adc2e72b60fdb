"""Starts a server for the library's clients, and reads values through them."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import revstore
import revstore.aio
from tests.support.server import start_server


@contextmanager
def serve(folder: Path) -> Iterator[dict[str, str]]:
    """Run a server with both transports, and yield its URLs by scheme."""
    urls = "http://127.0.0.1:0,tcp://127.0.0.1:0"
    with start_server(
        "memory", folder / "data", listen_client_urls=urls, bcrypt_cost=4
    ) as server:
        yield {url.partition(":")[0]: url for url in server.ready["addresses"]}


def get_value(item: revstore.KeyValue | revstore.WatchEvent | None) -> bytes | None:
    return None if item is None else item.value
