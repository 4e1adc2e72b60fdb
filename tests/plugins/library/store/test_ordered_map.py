"""The immutable map in a mirror, against a dict."""

from random import Random

import pytest

from revstore_library.store import ordered_map
from revstore_library.store.ordered_map import OrderedMap


@pytest.mark.parametrize("seed", range(4))
def test_every_version_stays_like_its_dict(seed, monkeypatch):
    """Chunks are split as the map grows, and merged as it shrinks."""
    monkeypatch.setattr(ordered_map, "CHUNK_KEYS", 16)
    random = Random(seed)
    keys = [b"%03d" % number for number in range(300)]
    versions = [(OrderedMap(), {})]
    for share_of_puts in [0.9] * 10 + [0.02] * 20 + [0.5] * 10:
        first = random.randrange(250)
        chosen = random.choice([keys[first : first + 50], random.sample(keys, 80)])
        changes = {
            key: random.randrange(3) if random.random() < share_of_puts else None
            for key in chosen
        }
        current, model = versions[-1]
        model = {k: v for k, v in (model | changes).items() if v is not None}
        versions.append((current.updated(changes), model))
    for version, model in versions:
        start = random.choice(keys)
        assert list(version.items()) == sorted(model.items())
        assert dict(version.items(start)) == {k: model[k] for k in model if k >= start}
        assert list(map(version.get, keys)) == list(map(model.get, keys))
        assert len(version) == len(model)
        assert max(map(len, version._chunks)) <= 32
        assert all(version._chunks[1:])
        other, other_model = random.choice(versions)
        both = [(key, other_model.get(key), model.get(key)) for key in keys]
        assert list(version.differences(other)) == [b for b in both if b[1] != b[2]]


def test_a_change_copies_one_chunk():
    """So neither an update nor the search for it costs as much as all keys."""
    older = OrderedMap().updated({b"%05d" % number: 0 for number in range(5000)})
    newer = older.updated({b"02500": 1})
    assert len(newer._unshared_with(older)) == ordered_map.CHUNK_KEYS
