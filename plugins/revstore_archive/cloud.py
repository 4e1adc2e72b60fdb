"""S3, Google Cloud Storage and Azure, through obstore."""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from datetime import timedelta
from typing import Any

import obstore
from obstore.exceptions import AlreadyExistsError, BaseError, NotFoundError
from obstore.store import from_url

from revstore.common.url_secrets import SplitUrl
from revstore.errors import ConfigError, StorageError
from revstore_archive.buckets import Bucket

REQUEST_TIMEOUT = timedelta(seconds=30)
RETRIES = 2
"""Few, because the archiver retries by itself."""
PAGE_NAMES = 1000
ENDPOINT_VARIABLES = {
    "s3": ("AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"),
    "az": ("AZURE_STORAGE_ENDPOINT", "AZURE_ENDPOINT"),
}
USER_KEYS = {
    "s3": ("access_key_id", "secret_access_key"),
    "az": ("account_name", "account_key"),
}
"""The settings that a URL's user and password stand for."""


class CloudBucket(Bucket):
    """See ``Bucket``. Creating one makes no request."""

    def __init__(self, url: SplitUrl) -> None:
        """Raises: ConfigError."""
        self.url = url.public.rstrip("/")
        config = dict(url.query)
        if url.user or url.password:
            if url.scheme not in USER_KEYS:
                raise ConfigError(f"{url.scheme}:// URLs take no user and password")
            config.update(zip(USER_KEYS[url.scheme], url[1:3], strict=True))
        variables = ENDPOINT_VARIABLES.get(url.scheme, ())
        endpoints = [*config.values(), *(os.environ.get(v, "") for v in variables)]
        client: Any = {
            "timeout": REQUEST_TIMEOUT,
            "allow_http": any(text.startswith("http://") for text in endpoints),
        }
        open_store: Any = from_url
        try:
            self._store = open_store(
                self.url,
                config=config,
                client_options=client,
                retry_config={"max_retries": RETRIES, "retry_timeout": REQUEST_TIMEOUT},
            )
        except (BaseError, ValueError, KeyError) as exc:
            raise ConfigError(f"cannot use {self.url}: {_summary(exc)}") from None

    def get(self, name: str) -> bytes | None:
        with self._errors("read"), suppress(FileNotFoundError, NotFoundError):
            return bytes(obstore.get(self._store, name).bytes())
        return None

    def put(self, name: str, data: bytes, *, replace: bool = False) -> bool:
        with self._errors("write to"), suppress(AlreadyExistsError):
            mode: Any = "overwrite" if replace else "create"
            obstore.put(self._store, name, data, mode=mode, use_multipart=False)
            return True
        return False

    def folders(self, folder: str) -> list[str]:
        with self._errors("list"):
            listing = obstore.list_with_delimiter(self._store, folder or None)
        return sorted(map(_last_part, listing["common_prefixes"]))

    def objects(self, folder: str, after: str = "") -> list[str]:
        offset = f"{folder}/{after}" if after else None
        with self._errors("list"):
            pages = obstore.list(
                self._store, folder, offset=offset, chunk_size=PAGE_NAMES
            )
            return sorted(_last_part(item["path"]) for page in pages for item in page)

    def delete(self, folder: str, names: Sequence[str]) -> None:
        for start in range(0, len(names), PAGE_NAMES):
            paths = [f"{folder}/{name}" for name in names[start : start + PAGE_NAMES]]
            with (
                self._errors("delete from"),
                suppress(FileNotFoundError, NotFoundError),
            ):
                obstore.delete(self._store, paths)

    @contextmanager
    def _errors(self, action: str) -> Iterator[None]:
        try:
            yield
        except (BaseError, OSError, ValueError) as exc:
            # The cause is dropped, because its text may contain credentials.
            raise StorageError(f"cannot {action} {self.url}: {_summary(exc)}") from None


def _last_part(path: str) -> str:
    return path.rstrip("/").rpartition("/")[2]


def _summary(exc: Exception) -> str:
    """Return obstore's message on one line, without its dump of Rust values."""
    return " ".join(str(exc).partition("Debug source:")[0].split())
