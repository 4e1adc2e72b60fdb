"""Receives watch responses, with a capacity that the test controls."""

from __future__ import annotations

from revstore.proto import rpc_pb2


class Sink:
    """Records responses, and is not writable while ``capacity`` of them are unread."""

    def __init__(self, capacity: int | None = None) -> None:
        self.capacity = capacity
        self.responses: list[rpc_pb2.WatchResponse] = []
        self.read_count = 0

    def send(self, header_revision: int, body: bytes) -> None:
        self.responses.append(rpc_pb2.WatchResponse.FromString(body))
        self.responses[-1].header.revision = header_revision

    def writable(self) -> bool:
        return (
            self.capacity is None
            or len(self.responses) - self.read_count < self.capacity
        )

    @property
    def revisions(self) -> list[int]:
        return [response.header.revision for response in self.responses]

    def take(self) -> list[rpc_pb2.WatchResponse]:
        """Return the unread responses."""
        unread, self.read_count = self.responses[self.read_count :], len(self.responses)
        return unread

    def read(self) -> list[str]:
        return [summarize(response) for response in self.take()]


def summarize(response: rpc_pb2.WatchResponse) -> str:
    """Describe a response as ``#1 created``, ``k@5 -k@6`` (put, delete) and so on."""
    parts = [
        response.watch_id and f"#{response.watch_id}",
        response.created and "created",
        response.canceled and "canceled",
        response.compact_revision and f"compacted@{response.compact_revision}",
        response.cancel_reason and f"({response.cancel_reason})",
    ]
    for event in response.events:
        sign = "-" if event.type == event.DELETE else ""
        parts.append(f"{sign}{event.kv.key.decode()}@{event.kv.mod_revision}")
    parts.append(response.fragment and "...")
    return " ".join(str(part) for part in parts if part) or "progress"
