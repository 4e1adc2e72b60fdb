"""The gateway reads a streaming call's requests while the body is still arriving."""

import json
from random import Random

import pytest

from revstore.interfaces.transport import HttpReply, HttpUpload
from revstore_features.gateway.plugin import UPLOAD_PATHS, add_gateway
from revstore_features.gateway.rules import RULES
from revstore_member.api.http import HttpRoutes


class Request(HttpReply, HttpUpload):
    """Both ends of a request that stays open."""

    def __init__(self, member, path):
        self.member = member
        self.upload = self
        self.buffer = bytearray()
        self.is_complete = False
        self.status = None
        routes = HttpRoutes()
        add_gateway(routes, member.replica, member.services, 1 << 20, 128)
        self.give_up = routes.serve("POST", path, {}, b"", self)

    def __call__(self, status, headers, body):
        self.status = status
        self.body = body
        if status == 200:
            body.start(lambda: None)

    def claim_room(self, size, on_room):
        return True

    def start(self, wake):
        self.wake = wake

    def take(self, count):
        taken = bytes(self.buffer[:count])
        del self.buffer[:count]
        return taken

    def send(self, data, is_complete=False):
        """Send a part of the body, and return the response's new lines."""
        self.buffer += data
        self.is_complete = is_complete
        self.wake()
        self.member.run()
        lines = []
        while self.status == 200 and (line := self.body.take()):
            lines.append(json.loads(line))
        return lines


def test_paths():
    """The transport knows the paths without loading the gateway."""
    paths = {path for path, rule in RULES.items() if rule.client_streaming}
    assert paths == {path for path in UPLOAD_PATHS if path.startswith("/v3/")}


@pytest.mark.parametrize("seed", range(10))
def test_any_split(member, seed):
    """Each request is answered once it is whole, whatever its strings contain."""
    random = Random(seed)
    body = b""
    ends = []
    for number in range(1, 100):
        text = "".join(random.choices('{}[]"\\é ', k=random.choice((0, 5, 5, 900))))
        value = {"other": [text, {text: []}], "ID": number}
        body += json.dumps(value, ensure_ascii=random.random() < 0.5).encode()
        ends.append(len(body))
        body += random.choice((b"", b"\n", b" \r\n"))
    request = Request(member, "/v3/lease/keepalive")
    answered = []
    sent = 0
    while sent < len(body):
        piece = body[sent : sent + random.choice((1, 2, 30, 5000))]
        sent += len(piece)
        answered += [int(line["result"]["ID"]) for line in request.send(piece)]
        assert answered == [n for n, end in enumerate(ends, 1) if end <= sent]
    assert request.send(b"", is_complete=True) == []
    assert request.body.take() is None


@pytest.mark.parametrize("rest", [b'{"a" 1}', b"}", b'{"unfinished":', b"nonsense"])
def test_invalid_request_ends_the_call(member, rest):
    """The error is the status, or else the last line; the watchers are canceled."""
    first = Request(member, "/v3/watch")
    first.send(rest, is_complete=True)
    assert first.status == 400
    later = Request(member, "/v3/watch")
    assert later.send(b'{"create_request": {"key": "YQ=="}}')[0]["result"]["created"]
    assert [list(line) for line in later.send(rest, is_complete=True)] == [["error"]]
    assert member.hub.watcher_count == 0


def test_disconnect_before_the_first_request(member):
    """Requests that have arrived, but were not read, start no watcher."""
    request = Request(member, "/v3/watch")
    request.buffer += b'{"create_request": {"key": "YQ=="}}'
    request.wake()
    request.give_up()
    member.run()
    assert member.hub.watcher_count == 0
