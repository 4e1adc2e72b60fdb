"""Which messages pass while a member is asked for its release."""

import asyncio
from unittest.mock import AsyncMock, Mock

from revstore.interfaces.consensus import Message, MessageType
from revstore_server import old_releases
from revstore_server.etcd.calls import EtcdCalls
from revstore_server.old_releases import PROGRAM, Program, ReleaseCheck

PEER = 2


async def respond(questions, program):
    """Answer a question, and return when the next one has been asked."""
    (await questions.get())(program.value)
    questions.put_nowait(await asyncio.wait_for(questions.get(), 10))


async def test_repeated_question_holds_no_messages(monkeypatch):
    """On etcd's peer protocol, only its answer may stop them and delay an election."""
    monkeypatch.setattr(old_releases, "RECHECK_S", 0)
    questions = asyncio.Queue()
    replica = Mock(installing=False, stopped=False, has_external_log=False, leader=0)
    replica.member_ids = [1, PEER]
    replica.clock.now.return_value = replica.settings.election_timeout_s = 1.0
    replica.cluster.member.return_value.raft_attributes.peer_urls = ["http://b:2380"]
    replica.calls.call = lambda *arguments: questions.put_nowait(arguments[-1])
    messenger = Mock(ask=AsyncMock(return_value={}))
    messenger.peers.transport.capabilities.etcd_peers = True
    check = ReleaseCheck(replica, messenger)
    checking = asyncio.create_task(check.run())
    vote = Message(MessageType.PRE_VOTE, 1, PEER, 1)
    assert not check.admits(vote)

    await respond(questions, Program.PREVIOUS)
    assert check.admits(vote)
    messenger.ask.assert_not_called()  # This protocol has no status.
    await respond(questions, Program.TOO_OLD)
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

    (await questions.get())(Program.TOO_OLD.value)
    await asyncio.sleep(0)
    assert not check.admits(heartbeat)
    on_connected(PEER)
    assert check.admits(heartbeat)
    assert not check.admits(read)

    (await questions.get())(b"0.7.0")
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
