"""An external log with layers tells damage from another key, and retries exactly."""

from pathlib import Path
from unittest.mock import create_autospec

import pytest
from msgspec.structs import replace

from revstore.errors import CorruptionError
from revstore.interfaces.external_log import ExternalLog, LogBatch, LogHead, LogSnapshot
from revstore_encrypt.cipher import Encryption
from revstore_member.layers.external import LayeredLog, OtherLayersError
from revstore_member.layers.stack import Layers
from tests.support.stores.layers import MARK, key

BATCH = LogBatch(2, 1, 5, 6, MARK)
HEAD = LogHead(cluster_id=1, last_index=6)


def make(service, number):
    layer = Encryption([key(number)], Path("keys"))
    return LayeredLog(service, Layers({"encrypt": layer}) if number else None)


def stored_by(number):
    """Return a service in which the member with this key, or none, has stored a batch."""
    service = create_autospec(ExternalLog)
    make(service, number).append(2, 4, BATCH)
    service.read.return_value = HEAD, [service.append.call_args.args[2]]
    return service


def test_retry_has_the_same_bytes():
    """The service may compare a repeated append with the stored one."""
    service = create_autospec(ExternalLog)
    log = make(service, 1)
    for _ in range(2):
        log.append(2, 4, replace(BATCH))
    first, second = service.append.call_args_list
    assert first == second
    assert MARK not in first.args[2].data


@pytest.mark.parametrize(("writer", "reader"), [(0, 1), (1, 0), (1, 2)])
def test_other_layers_never_lead(writer, reader):
    """A follower may get all its entries from the leader, and so never notice."""
    service = stored_by(writer)
    assert make(service, writer).read(4, 1) == (HEAD, [BATCH])
    with pytest.raises(OtherLayersError):
        make(service, reader).claim(HEAD, 3, 7)
    service.claim.assert_not_called()


def test_damage_is_left_to_consensus():
    """A cut or moved batch fails its checksum, and is not blamed on the key."""
    service = stored_by(1)
    (batch,) = service.read.return_value[1]
    damaged = [replace(batch, data=batch.data[:-1]), replace(batch, first_index=6)]
    service.read.return_value = HEAD, damaged
    assert [batch.data for batch in make(service, 1).read(4, 1)[1]] == [b"", b""]


def test_no_changed_byte_is_blamed_on_the_layers():
    """That includes the bytes which say that the batch has layers."""
    service = stored_by(1)
    (batch,) = service.read.return_value[1]
    for position in range(len(batch.data)):
        data = bytearray(batch.data)
        data[position] ^= 1
        service.read.return_value = HEAD, [replace(batch, data=bytes(data))]
        assert make(service, 1).read(4, 1)[1][0].data == b""


def test_snapshot_chunks_keep_their_order():
    """A missing chunk is noticed at the next one."""
    service = create_autospec(ExternalLog)
    log, chunks = make(service, 1), [b"header", b"first", b"second"]
    log.save_snapshot(LogSnapshot(6, 2, chunks))
    header, first, second = service.save_snapshot.call_args.args[0].chunks
    service.load_snapshot.side_effect = [[header, first, second], [header, second]]
    assert list(log.load_snapshot()) == chunks
    with pytest.raises(CorruptionError):
        list(log.load_snapshot())
