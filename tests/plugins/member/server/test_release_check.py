"""Which messages pass while a member is asked for its release."""

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest

from revstore.errors import ApiError, Code
from revstore.interfaces.consensus import Message, MessageType
from revstore.version import PREVIOUS_RELEASE, revstore_version
from revstore_member.server import old_releases
from revstore_member.server.etcd.calls import EtcdCalls
from revstore_member.server.old_releases import PROGRAM, Program, ReleaseCheck

PEER = 2


@pytest.mark.parametrize(
    ("response", "program"),
    [
        (b"current", "TOO_OLD"),
        (b"0.8.12", "TOO_OLD"),
        (b"0.9.0", "PREVIOUS"),
        (b"0.9.3", "PREVIOUS"),
        (b"0.10.0", "RECENT"),
        (b"0.10.0rc1", "RECENT"),
        (b"1.0.0", "RECENT"),
        (b"etcd", "ETCD"),
        (b"<html>", "UNKNOWN"),
        (b"", "UNKNOWN"),
        (ApiError(Code.UNIMPLEMENTED, "no such call"), "TOO_OLD"),
        (ApiError(Code.UNAVAILABLE, "starting"), "UNKNOWN"),
    ],
)
def test_releases_are_compared_as_numbers(monkeypatch, response, program):
    """A patch release counts as its minor release, and a proxy's page as no response."""
    monkeypatch.setattr(old_releases, "PREVIOUS_RELEASE", "0.9.0")
    monkeypatch.setattr(old_releases, "revstore_version", lambda: "0.10.1")
    assert old_releases.identify(response) is Program[program]


@pytest.mark.parametrize(
    ("statuses", "program"),
    [
        ([200], "RECENT"),
        ([503], "UNKNOWN"),
        ([404, 404], "ETCD"),
        ([404, 200], "TOO_OLD"),
        ([404, 503], "UNKNOWN"),
    ],
)
async def test_etcd_is_not_taken_for_an_old_release(statuses, program):
    """Both lack the call. Any status but 200 and 404 gives no verdict."""
    replies = [Mock(status=each, body=revstore_version().encode()) for each in statuses]
    replica, peers = Mock(), Mock(request=AsyncMock(side_effect=replies))
    replica.settings.election_timeout_s = 10
    responses = asyncio.Queue()
    EtcdCalls(replica, peers).send_request(PEER, PROGRAM, b"", responses.put_nowait)
    response = await asyncio.wait_for(responses.get(), 10)
    assert old_releases.identify(response) is Program[program]


async def respond(questions, response):
    """Answer a question, and return when the next one has been asked."""
    (await questions.get())(response)
    questions.put_nowait(await asyncio.wait_for(questions.get(), 10))


async def test_repeated_question_holds_no_messages(monkeypatch):
    """On etcd's peer protocol, only its answer may stop them and delay an election."""
    monkeypatch.setattr(old_releases, "RECHECK_S", 0)
    questions = asyncio.Queue()
    replica = Mock(installing=False, stopped=False, has_external_log=False, leader=0)
    replica.member_ids = [1, PEER]
    replica.clock.now.return_value = replica.settings.election_timeout_s = 1.0
    replica.calls.call = lambda *arguments: questions.put_nowait(arguments[-1])
    messenger = Mock()
    messenger.peers.transport.capabilities.etcd_peers = True
    check = ReleaseCheck(replica, messenger)
    checking = asyncio.create_task(check.run())
    vote = Message(MessageType.PRE_VOTE, 1, PEER, 1)
    assert not check.admits(vote)

    await respond(questions, PREVIOUS_RELEASE.encode())
    assert check.admits(vote)
    await respond(questions, old_releases.NO_NUMBER)
    assert not check.admits(vote)
    checking.cancel()


async def test_ignored_member_on_an_external_log_can_be_asked_again():
    """Only a heartbeat passes, and only after a new connection."""
    questions = asyncio.Queue()
    replica = Mock(installing=False, stopped=False, has_external_log=True, leader=1)
    replica.clock.now.return_value = replica.settings.election_timeout_s = 1.0
    replica.calls.call = lambda *arguments: questions.put_nowait(arguments[-1])
    messenger = Mock()
    messenger.peers.transport.capabilities.etcd_peers = False
    check = ReleaseCheck(replica, messenger)
    [on_connected] = replica.events.peer_connected.add.call_args.args
    checking = asyncio.create_task(check.run())
    heartbeat = Message(MessageType.HEARTBEAT_RESP, 1, PEER, 1, log_term=1)
    read = Message(MessageType.READ_INDEX, 1, PEER, 1, log_term=1)
    assert check.admits(heartbeat)

    (await questions.get())(old_releases.NO_NUMBER)
    await asyncio.sleep(0)
    assert not check.admits(heartbeat)
    on_connected(PEER)
    assert check.admits(heartbeat)
    assert not check.admits(read)

    (await questions.get())(revstore_version().encode())
    await asyncio.sleep(0)
    replica.receive.assert_called_once_with([read])
    checking.cancel()


async def test_unanswered_question_ends():
    """Each round would otherwise leave a connection behind."""
    replica, peers = Mock(), Mock(request=lambda *_: asyncio.Event().wait())
    replica.settings.election_timeout_s = 0
    responses = asyncio.Queue()
    EtcdCalls(replica, peers).send_request(PEER, PROGRAM, b"", responses.put_nowait)
    assert "timed out" in (await asyncio.wait_for(responses.get(), 10)).message
