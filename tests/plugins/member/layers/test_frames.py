"""A file that is written through a layer reads back at any offset, or fails."""

from pathlib import Path
from random import Random

import pytest

from revstore.errors import CorruptionError
from revstore_encrypt.cipher import Encryption
from revstore_member.layers import files
from tests.support.stores.layers import key

SEED = 1
LAYER = Encryption([key(1)], Path("keys"))


def write(path, chunks):
    path.write_bytes(b"".join(map(files.FrameWriter(LAYER).encode, chunks)))


def test_any_part_reads_back(tmp_path, monkeypatch):
    """Chunks and reads need not end where frames do."""
    monkeypatch.setattr(files, "FRAME_BYTES", 16)
    random = Random(SEED)
    for _ in range(30):
        chunks = [random.randbytes(random.choice([0, 1, 16, 40])) for _ in range(6)]
        write(tmp_path / "file", chunks)
        content = b"".join(chunks)
        with files.open_file(tmp_path / "file", LAYER) as file:
            assert file.read() == content, f"seed {SEED}"
            for _ in range(20):
                start, size = random.randrange(len(content) + 5), random.randrange(60)
                file.seek(start)
                assert file.read(size) == content[start : start + size], f"seed {SEED}"


def test_every_changed_byte_is_detected(tmp_path):
    """That includes the file's ID and the frames' sizes."""
    path = tmp_path / "file"
    write(path, [b"first", b"second"])
    stored = path.read_bytes()
    for position in range(len(stored)):
        changed = bytearray(stored)
        changed[position] ^= 1
        path.write_bytes(changed)
        with files.open_file(path, LAYER) as file, pytest.raises(CorruptionError):
            file.read()


def test_frames_cannot_trade_places(tmp_path):
    """Each is bound to its offset."""
    writer = files.FrameWriter(LAYER)
    first, second, third = map(writer.encode, (b"1", b"2", b"3"))
    (path := tmp_path / "file").write_bytes(first + third + second)
    with files.open_file(path, LAYER) as file, pytest.raises(CorruptionError):
        file.read()
