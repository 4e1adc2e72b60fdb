"""S3, Google Cloud Storage and Azure, through obstore."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager, suppress
from datetime import timedelta
from typing import Any

import obstore
from obstore.exceptions import AlreadyExistsError, BaseError, NotFoundError
from obstore.store import from_url

from revstore.errors import ConfigError, StorageError
from revstore.interfaces.plugin_tools import SplitUrl, native
from revstore_archive.buckets import (
    PAGE_NAMES,
    Bucket,
    Stat,
    TransientError,
    stat_by_pages,
)
from revstore_archive.cloud_errors import explain, is_panic, summary
from revstore_archive.cloud_settings import read_settings

SILENCE_S = 30.0
"""A request fails once the server has sent nothing for this long."""
UPLOAD_BYTES_PER_S, UPLOAD_BYTES_PER_S_MIN = 64_000, 250
"""obstore reports no progress of an upload, so it gets the time that a slow link needs.
Each timeout halves that link's rate."""
NO_TIMEOUT = timedelta(days=30)
RETRIES = 2
"""Few, because the callers retry by themselves."""
PROBE = "zz-revstore-probe"
"""Sorts after every timeline."""


class CloudBucket(Bucket):
    """See ``Bucket``. Creating one makes no request."""

    is_remote = True

    def __init__(self, url: SplitUrl) -> None:
        """Raises: ConfigError."""
        self.url = url.public.rstrip("/")
        self._settings = read_settings(url)
        self._stores: dict[float, Any] = {}
        self._upload_rate: float = UPLOAD_BYTES_PER_S
        try:
            parse: Any = from_url
            self._location = parse(self.url, config=self._settings.config)
            self._store = self._open(SILENCE_S)
        except BaseException as exc:
            if isinstance(exc, BaseError | ValueError | KeyError) or is_panic(exc):
                raise ConfigError(f"cannot use {self.url}: {summary(exc)}") from None
            raise

    def _open(self, silence_s: float) -> Any:
        """Return a client; each has its own timeouts."""
        if silence_s not in self._stores:
            _, overrides, client, credentials = self._settings
            silence = timedelta(seconds=silence_s)
            timeouts = {"timeout": NO_TIMEOUT, "read_timeout": silence}
            self._stores[silence_s] = type(location := self._location)(
                prefix=location.prefix,
                config=location.config | overrides,
                client_options=client if "timeout" in client else timeouts | client,
                retry_config={"max_retries": RETRIES, "retry_timeout": silence},
                credential_provider=credentials and (lambda: credentials),
            )
        return self._stores[silence_s]

    def get(self, name: str) -> bytes | None:
        chunks: list[bytes] = []
        while True:
            size = sum(map(len, chunks))
            options: Any = {"range": {"offset": size}} if size else {}
            try:
                with self._errors("read"), suppress(FileNotFoundError, NotFoundError):
                    response = obstore.get(self._store, name, options=options)
                    chunks.extend(map(bytes, response.stream(min_chunk_size=1)))
                    return b"".join(chunks)
                return None
            except TransientError:
                if sum(map(len, chunks)) == size:  # Otherwise, continue from there.
                    raise

    def put(self, name: str, data: bytes, *, replace: bool = False) -> bool:
        silence_s, started_at = SILENCE_S, native.monotonic()
        while silence_s < SILENCE_S / 2 + len(data) / self._upload_rate:
            silence_s *= 2
        try:
            is_written = self._put(self._open(silence_s), name, data, replace)
        except TransientError:
            is_large = len(data) > SILENCE_S * UPLOAD_BYTES_PER_S_MIN
            if is_large and native.monotonic() - started_at >= silence_s:
                self._upload_rate = max(self._upload_rate / 2, UPLOAD_BYTES_PER_S_MIN)
            raise
        rate = len(data) / (native.monotonic() - started_at + 1e-6) / 2
        self._upload_rate = min(max(self._upload_rate, rate), UPLOAD_BYTES_PER_S)
        return is_written

    def _put(self, store: Any, name: str, data: bytes, replace: bool) -> bool:
        mode: Any = "overwrite" if replace else "create"
        with self._errors("write to"):
            try:
                obstore.put(store, name, data, mode=mode, use_multipart=False)
            except AlreadyExistsError as exc:
                # Only on Azure does this status mean that the object exists.
                if "status code: 409" in f"{exc}" and not self.url.startswith("az:"):
                    raise
                return False
        return True

    def folders(self, folder: str) -> list[str]:
        return self._children(folder)[0]

    def proved_folders(self) -> list[str]:
        folders, objects = self._children("")
        if PROBE not in objects:
            self.put(PROBE, b"")
            folders, objects = self._children("")
        if PROBE not in objects:
            raise StorageError(
                f"the listing of {self.url} lacks an object that was just written, so it "
                "cannot be trusted; check the endpoint, and any proxy in front of it"
            )
        return folders

    def _children(self, folder: str) -> tuple[list[str], list[str]]:
        with self._errors("list"):
            listing = obstore.list_with_delimiter(self._store, folder or None)
        objects = [_last_part(item["path"]) for item in listing["objects"]]
        return sorted(map(_last_part, listing["common_prefixes"])), objects

    def objects(self, folder: str, after: str = "") -> list[str]:
        with self._errors("list"):
            paths = (path for page in self._pages(folder, after) for path in page)
            return sorted(path for path in paths if path and "/" not in path)

    def stat(self, folder: str, paths: Collection[str]) -> dict[str, Stat]:
        with self._errors("list"):
            return stat_by_pages(lambda at: next(self._pages(folder, at), {}), paths)

    def _pages(self, folder: str, after: str) -> Iterator[dict[str, Stat]]:
        offset = f"{folder}/{after}" if after else None
        pages = obstore.list(self._store, folder, offset=offset, chunk_size=PAGE_NAMES)
        for page in pages:
            yield {
                item["path"][len(folder) + 1 :]: Stat(
                    item["size"], f"{item['size']} {item['e_tag']}"
                )
                for item in page
            }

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
        except BaseException as exc:
            if isinstance(exc, BaseError | OSError | ValueError) or is_panic(exc):
                raise explain(action, self.url, exc) from None
            raise


def _last_part(path: str) -> str:
    return path.rstrip("/").rpartition("/")[2]
