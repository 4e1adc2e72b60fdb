"""The log entries of every release keep the effect that they had."""

import gzip
import json

import pytest

from tests.system.released import logged


@pytest.mark.slow
@pytest.mark.parametrize("path", sorted(logged.LOGS.iterdir()), ids=lambda p: p.name)
def test_log_replays_identically(path, tmp_path):
    """What the release refused stays refused, even where etcd would apply it."""
    stored = json.loads(gzip.decompress(path.read_bytes()))
    entries = map(bytes.fromhex, stored["entries"])
    assert logged.replay(entries, tmp_path) == stored["states"]
