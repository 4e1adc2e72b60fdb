"""Implements ``Bucket`` for S3, Google Cloud Storage and Azure, through obstore.

obstore is a binding of Rust's ``object_store``. This module adds timeouts that suit
slow links, resumed downloads, and checksums for S3's Object Lock. Its helpers:

- ``cloud_settings.py`` turns the URL into obstore's settings.
- ``cloud_errors.py`` turns obstore's errors into ours.
- ``cloud_library.py`` provides an obstore that works after a fork. In a forked child,
  the normally imported module, ``ordinary_obstore``, hangs on every request. So
  ``load_obstore`` returns a second copy of the module there.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager, suppress
from datetime import timedelta
from typing import Any

from revstore.errors import ConfigError, StorageError
from revstore.interfaces.plugin_tools import SplitUrl, native
from revstore_archive.buckets import (
    PAGE_NAMES,
    Bucket,
    Stat,
    TransientError,
    stat_by_pages,
)
from revstore_archive.cloud_errors import (
    explain,
    is_panic,
    is_taken,
    status_of,
    summary,
)
from revstore_archive.cloud_library import from_url, load_obstore, ordinary_obstore
from revstore_archive.cloud_settings import read_settings

SILENCE_S = 30.0
"""A request fails once the server has sent nothing for this long."""
UPLOAD_BYTES_PER_S = 64_000
"""The speed that is assumed for the link, at first and at most.

obstore reports no progress of an upload, so a slow one looks like a stalled one. An
upload's timeout is therefore at least the time that it needs at the assumed speed. That
speed is halved whenever a large upload times out.
"""
UPLOAD_BYTES_PER_S_MIN = 250
NO_TIMEOUT = timedelta(days=30)
RETRIES = 2
"""Few, because the callers retry by themselves."""
PROBE = "zz-revstore-probe"
"""The name of an empty object, with which ``verified_folders`` tests a listing.

A proxy or a wrong endpoint may answer with status 200 and some other XML or HTML page.
obstore finds no names in that page, and reports an empty bucket instead of an error. A
listing that has this object must be from the real bucket. It is also complete, because
listings are sorted by name, and this name sorts last.
"""
CHECKSUM = {"checksum_algorithm": "sha256"}
CHECKSUM_HEADER = "x-amz-checksum"


class CloudBucket(Bucket):
    """See ``Bucket``. Creating one makes no request."""

    is_remote = True

    def __init__(self, url: SplitUrl) -> None:
        """Raises: ConfigError, PluginError."""
        self.url = url.public.rstrip("/")
        self._scheme = url.scheme
        self._settings = settings = read_settings(url)
        self._clients: dict[tuple[Any, float, bool], Any] = {}
        """obstore's clients, which it calls stores, by the arguments of ``_open``."""
        self._upload_rate: float = UPLOAD_BYTES_PER_S
        self._has_checksums = settings.has_checksums
        """True if uploads carry a checksum. S3's Object Lock requires one, but some
        other S3 servers reject it. So unless the server is Amazon's, this is False
        until ``_put`` finds that one is required.
        """
        try:
            self._template = from_url(
                self.url,
                config=settings.config,
                credential_provider=settings.credentials,
            )
            """A client that makes no requests. obstore has parsed the URL into it, and
            ``_open`` copies its class, prefix and settings.
            """
            # Create a client now, to check the settings. That makes no request, so
            # ``ordinary_obstore`` will do, even after a fork.
            self._open(ordinary_obstore, SILENCE_S)
        except BaseException as exc:
            kinds = (ordinary_obstore.exceptions.BaseError, ValueError, KeyError)
            if isinstance(exc, kinds) or is_panic(exc):
                raise ConfigError(f"cannot use {self.url}: {summary(exc)}") from None
            raise

    def prepare(self) -> None:
        load_obstore()

    def _open(self, obstore: Any, silence_s: float, has_checksums: bool = False) -> Any:
        """Return a cached client. Each has a fixed timeout, so there are several.

        ``obstore`` is the module to create it with. For a client that makes requests,
        it must come from ``load_obstore``.
        """
        key = obstore, silence_s, has_checksums
        if key not in self._clients:
            template, settings = self._template, self._settings
            silence = timedelta(seconds=silence_s)
            options = settings.client
            # Limit the silence, not the whole request, unless the URL sets a timeout.
            if "timeout" not in options:
                options = {"timeout": NO_TIMEOUT, "read_timeout": silence} | options
            defaults = CHECKSUM if has_checksums else {}
            # The template's class, such as S3Store, belongs to ``ordinary_obstore``.
            # ``obstore`` may be a copy with classes of its own, so look it up by name.
            client_class = getattr(obstore.store, type(template).__name__)
            self._clients[key] = client_class(
                prefix=template.prefix,
                config=defaults | template.config | settings.overrides,
                client_options=options,
                retry_config={"max_retries": RETRIES, "retry_timeout": silence},
                credential_provider=settings.credentials,
            )
        return self._clients[key]

    def get(self, name: str) -> bytes | None:
        """Download an object. Resume after an error, if that attempt got some data."""
        chunks: list[bytes] = []
        while True:
            size = sum(map(len, chunks))
            options: Any = {"range": {"offset": size}} if size else {}
            try:
                with self._request("read") as obstore, _suppress_missing(obstore):
                    client = self._open(obstore, SILENCE_S)
                    response = obstore.get(client, name, options=options)
                    chunks.extend(map(bytes, response.stream(min_chunk_size=1)))
                    return b"".join(chunks)
                return None  # Reached only through ``_suppress_missing``.
            except TransientError:
                if sum(map(len, chunks)) == size:  # This attempt made no progress.
                    raise

    def put(self, name: str, data: bytes, *, replace: bool = False) -> bool:
        """Upload an object, with a timeout that fits its size and the link's speed."""
        silence_s, started_at = SILENCE_S, native.monotonic()
        # The server is silent until it has all the data, and then needs time to respond.
        needed_s = len(data) / self._upload_rate + SILENCE_S / 2
        # Round up by doubling, because each distinct timeout needs its own client.
        while silence_s < needed_s:
            silence_s *= 2
        try:
            is_written = self._put(silence_s, name, data, replace)
        except TransientError:
            # A small object would have got through even at the lowest rate, so its
            # timeout says nothing about the speed of the link.
            is_large = len(data) > SILENCE_S * UPLOAD_BYTES_PER_S_MIN
            has_timed_out = native.monotonic() - started_at >= silence_s
            if is_large and has_timed_out:
                self._upload_rate = max(self._upload_rate / 2, UPLOAD_BYTES_PER_S_MIN)
            raise
        # The link may have recovered. Assume half the measured rate, if that is higher.
        rate = len(data) / (native.monotonic() - started_at + 1e-6) / 2
        self._upload_rate = min(max(self._upload_rate, rate), UPLOAD_BYTES_PER_S)
        return is_written

    def _put(self, silence_s: float, name: str, data: bytes, replace: bool) -> bool:
        """Upload once, or twice if the server turns out to require a checksum."""
        mode = "overwrite" if replace else "create"

        def send(obstore: Any, has_checksums: bool) -> bool:
            client = self._open(obstore, silence_s, has_checksums)
            try:
                obstore.put(client, name, data, mode=mode, use_multipart=False)
            except obstore.exceptions.AlreadyExistsError as exc:
                # obstore raises this for every status 409, even if the cause is not an
                # existing object. A refused overwrite is always an error.
                if replace or not is_taken(self._scheme, exc):
                    raise
                return False
            return True

        with self._request("write to") as obstore:
            has_checksums = self._has_checksums
            try:
                return send(obstore, has_checksums)
            except obstore.exceptions.BaseError as exc:
                may_want_checksum = self._scheme == "s3" and status_of(exc) == 400
                if has_checksums or not may_want_checksum:
                    raise
                first_error = exc
            # Servers word their demand for a checksum differently, so just try one.
            try:
                is_written = send(obstore, has_checksums=True)
            except obstore.exceptions.BaseError as exc:
                # If the server objects to the checksum itself, the guess was wrong, and
                # the first error has the real reason.
                is_wrong_guess = CHECKSUM_HEADER in summary(exc)
                raise (first_error if is_wrong_guess else exc) from None
            self._has_checksums = True
            return is_written

    def folders(self, folder: str) -> list[str]:
        return self._children(folder)[0]

    def verified_folders(self) -> list[str]:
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
        """Return the names of the subfolders, and those of the objects."""
        with self._request("list") as obstore:
            client = self._open(obstore, SILENCE_S)
            listing = obstore.list_with_delimiter(client, folder or None)
        objects = [_last_name(item["path"]) for item in listing["objects"]]
        return sorted(map(_last_name, listing["common_prefixes"])), objects

    def objects(self, folder: str, after: str = "") -> list[str]:
        with self._request("list"):
            paths = (path for page in self._pages(folder, after) for path in page)
            return sorted(path for path in paths if path and "/" not in path)

    def stat(self, folder: str, paths: Collection[str]) -> dict[str, Stat]:
        with self._request("list"):
            return stat_by_pages(lambda at: next(self._pages(folder, at), {}), paths)

    def _pages(self, folder: str, after: str) -> Iterator[dict[str, Stat]]:
        """Yield the pages of a listing, with paths relative to the folder."""
        offset = f"{folder}/{after}" if after else None
        obstore = load_obstore()
        client = self._open(obstore, SILENCE_S)
        pages = obstore.list(client, folder, offset=offset, chunk_size=PAGE_NAMES)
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
            with self._request("delete from") as obstore, _suppress_missing(obstore):
                obstore.delete(self._open(obstore, SILENCE_S), paths)

    @contextmanager
    def _request(self, action: str) -> Iterator[Any]:
        """Yield this process's obstore, and turn its errors into ours."""
        obstore = load_obstore()
        if self._settings.credentials is not None:
            # This call may fetch an access token. obstore makes it too, but would
            # replace a TransientError from it with an error of its own. So call it
            # first, and obstore then gets the cached token.
            self._settings.credentials()
        try:
            yield obstore
        except BaseException as exc:
            kinds = (obstore.exceptions.BaseError, OSError, ValueError)
            if isinstance(exc, kinds) or is_panic(exc):
                raise explain(action, self.url, exc) from None
            raise


def _suppress_missing(obstore: Any) -> suppress:
    return suppress(FileNotFoundError, obstore.exceptions.NotFoundError)


def _last_name(path: str) -> str:
    return path.rstrip("/").rpartition("/")[2]
