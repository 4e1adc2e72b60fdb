"""Keeps a server's early progress notifications from skipping events (sans-I/O).

Older releases of etcd 3.4 and 3.5 answer a progress request at once, even if a watch is
behind. Only those releases accept a probe, a watch at a negative revision, and they
cancel it in their next pass over the lagging watches. If two probes in a row are
canceled and a watch has no event between them, a whole pass found nothing to send to
it. Any other server rejects the first probe, and gets the requests unchanged.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

from revstore.proto.rpc_pb2 import (
    ResponseHeader,
    WatchCancelRequest,
    WatchCreateRequest,
    WatchProgressRequest,
    WatchRequest,
    WatchResponse,
)
from revstore_library.client.retry import TOKEN_ERRORS

PROBE_REVISION = -2
"""Below the compaction revision of a store that was never compacted, which is -1."""


class ProgressFilter:
    """Sits between a ``WatchSession`` and one stream."""

    def __init__(
        self, sink: Callable[[WatchRequest], None], has_credentials: bool
    ) -> None:
        self._sink, self._has_credentials = sink, has_credentials
        self._is_trusted = False
        self._creating: deque[bytes | None] = deque()
        """The key of each unanswered create request, or None for a probe."""
        self._keys: dict[int, bytes] = {}
        """The keys of the active watches, by ID."""
        self._waiting = 0
        """Number of progress requests that no probe has been sent for."""
        self._probe_number = 0
        """1 or 2 while a probe is outstanding."""
        self._probe_key = b""
        self._probe_id: int | None = None
        self._revision = 0
        """The server's revision when it created the first probe."""
        self._quiet: set[int] = set()
        """The watches that are older than the first probe, with no event since."""

    def send(self, request: WatchRequest) -> None:
        """Send a request, or the probes that replace it."""
        if self._is_trusted:
            self._sink(request)
        elif request.HasField("progress_request"):
            self._waiting += 1
            self._maybe_start()
        else:
            if request.HasField("create_request"):
                self._creating.append(request.create_request.key)
            self._sink(request)

    def receive(self, response: WatchResponse) -> list[WatchResponse]:
        """Return the responses for the session.

        Raises ApiError if the stream has to be reopened with a new token.
        """
        if self._is_trusted:
            return [response]
        if response.created and self._creating:
            if (key := self._creating.popleft()) is None:
                self._handle_probe_created(response)
                return []
            if not response.canceled:
                self._keys[response.watch_id] = key
        elif response.canceled and response.watch_id == self._probe_id:
            return self._handle_probe_canceled(response.watch_id)
        else:
            self._quiet.discard(response.watch_id)
            if response.canceled:
                self._keys.pop(response.watch_id, None)
        return [response]

    def _maybe_start(self) -> None:
        if self._waiting and not self._probe_number:
            # The server checks a probe's permission, so it uses a watched key.
            keys = [*self._keys.values(), *self._creating]
            if watched := [key for key in keys if key is not None]:
                self._probe_key = watched[0]
                self._send_probe()
            self._waiting = 0

    def _send_probe(self) -> None:
        self._probe_number += 1
        self._creating.append(None)
        probe = WatchCreateRequest(key=self._probe_key, start_revision=PROBE_REVISION)
        self._sink(WatchRequest(create_request=probe))

    def _handle_probe_created(self, response: WatchResponse) -> None:
        if not response.canceled:
            self._probe_id = response.watch_id
            if self._probe_number == 1:
                self._revision, self._quiet = response.header.revision, set(self._keys)
            return
        for error in TOKEN_ERRORS:
            if self._has_credentials and error.message in response.cancel_reason:
                raise error.fresh()
        self._is_trusted = True
        for _ in range(self._waiting + 1):
            self._sink(WatchRequest(progress_request=WatchProgressRequest()))

    def _handle_probe_canceled(self, probe_id: int) -> list[WatchResponse]:
        # etcd remembers a compacted watch until the client cancels it.
        self._sink(WatchRequest(cancel_request=WatchCancelRequest(watch_id=probe_id)))
        self._probe_id = None
        if self._probe_number == 1:
            self._send_probe()
            return []
        self._probe_number = 0
        header = ResponseHeader(revision=self._revision)
        quiet, self._quiet = sorted(self._quiet), set()
        self._maybe_start()
        return [WatchResponse(header=header, watch_id=each) for each in quiet]
