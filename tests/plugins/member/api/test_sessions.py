"""Replays sessions recorded against etcd 3.4.23.

Each block has a request and its response in protobuf text format, without IDs or
terms; streams may have several of each. A ``USER>`` prefix sends that user's latest
token. Where newer etcd versions or revstore behave differently, ``differs`` refers to
an entry in docs/reference/compatibility.md.
"""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

import pytest
from google.protobuf.message_factory import GetMessageClass
from google.protobuf.text_format import MessageToString, Parse

from revstore.errors import ApiError, Code
from revstore.proto import rpc_pb2
from revstore_member.api.inprocess import open_stream
from tests.support.members.fake import FakeMember
from tests.support.requests.sessions import SESSIONS

REQUEST = re.compile(r"(?:(\S+)> )?([A-Z]\w+)/(\w+) ?(.*)")


def replay(
    member: FakeMember, requests: list[re.Match[str]], tokens: dict[str, str]
) -> list[str]:
    """Send a block's requests and return the responses in session format."""
    user, service, name, fields = requests[0].groups()
    method = rpc_pb2.DESCRIPTOR.services_by_name[service].methods_by_name[name]
    request_type = GetMessageClass(method.input_type)
    messages = [Parse(item[4], request_type()).SerializeToString() for item in requests]
    metadata = {"token": tokens.get(user, user)} if user else {}
    member.clock.time += 0.001
    if method.server_streaming:
        path = f"/etcdserverpb.{service}/{name}"
        stream = open_stream(member.services, path, metadata)
        for message in messages:
            stream.push(message)
        while member.hub.step():
            pass
        received = stream.take_all()
        stream.cancel()
    else:
        call = member.begin(f"{service}/{name}", messages[0], metadata)
        member.run()
        if isinstance(call.outcome, ApiError):
            return [f"{Code(call.outcome.code).name} {call.outcome.message}"]
        received = [call.result()]
    lines = []
    for message in received:
        response: Any = GetMessageClass(method.output_type).FromString(message)
        if name == "Authenticate":
            tokens[fields.split('"')[1]] = response.token
            response.token = ""
        for field in ("cluster_id", "member_id", "raft_term"):
            response.header.ClearField(field)
        lines.append(MessageToString(response, as_one_line=True))
    return lines


@pytest.mark.parametrize("flush", [False, True], ids=["overlay", "flushed"])
@pytest.mark.parametrize("session", SESSIONS, ids=lambda path: path.stem)
def test_responses_match_etcd(member: FakeMember, session: Path, flush: bool) -> None:
    """Each request gets etcd's response, whether read from memory or the backend."""
    tokens: dict[str, str] = {}
    for block in session.read_text().split("\n\n"):
        lines = [line for line in block.splitlines() if line[:1] != "#"]
        requests = [match for line in lines if (match := REQUEST.match(line))]
        assert replay(member, requests, tokens) == lines[len(requests) :], block
        if flush:
            member.store.flushes.flush()
