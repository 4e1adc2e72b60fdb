"""Pages of key names, compared with a listing of everything."""

from __future__ import annotations

from bisect import bisect_left
from random import Random

import pytest

from revstore.common.terminal import unescape
from revstore.proto import rpc_pb2
from revstore_commands.console import listing


class Keys:
    """Answers ranges as etcd does, and adds up the keys that it has to count."""

    def __init__(self, keys):
        self.keys = sorted(set(keys))
        self.counted = self.counted_in_history = self.requests = 0

    async def __call__(self, request):
        assert request.key
        assert request.limit > 0
        first, last = bisect_left(self.keys, request.key), len(self.keys)
        if request.range_end != b"\0":
            last = max(first, bisect_left(self.keys, request.range_end))
        found = self.keys[first : min(last, first + request.limit)]
        self.requests += 1
        self.counted += last - first
        self.counted_in_history += last - first if request.revision else 0
        return rpc_pb2.RangeResponse(
            kvs=[{"key": key} for key in found],
            count=last - first,
            more=len(found) < last - first,
        )


async def all_pages(function, *arguments, revision):
    found, start = [], ""
    while start is not None:
        page = await function(*arguments, unescape(start), revision)
        assert len(page["entries"]) <= listing.PAGE_ENTRIES
        found += [(unescape(each["key"]), each["folder"]) for each in page["entries"]]
        start = page["next"]
    return found


def entry_of(prefix, key):
    fixed = len(prefix) or 1
    name, separator, _ = key[fixed:].partition(b"/")
    return key[:fixed] + name + separator, bool(separator)


@pytest.mark.slow
async def test_pages_have_every_entry_once(monkeypatch, long_run):
    """For any keys, window and page size, the pages add up to the whole listing."""
    for seed in range(20_000 if long_run else 150):
        random = Random(seed)

        def word(shortest, longest, random=random):
            length = random.randint(shortest, longest)
            return bytes(random.choices(b"\0./0a\xff", k=length))

        monkeypatch.setattr(listing, "WINDOW_KEYS_MAX", random.choice([0, 2, 10, 99]))
        monkeypatch.setattr(listing, "PAGE_ENTRIES", random.randint(1, 9))
        monkeypatch.setattr(listing, "FOLDER_BATCH_KEYS", random.randint(1, 3))
        monkeypatch.setattr(listing, "SEARCH_BATCH_KEYS", random.randint(1, 9))
        monkeypatch.setattr(listing, "PAGE_TIME_S", random.choice([-1, 999]))
        store = Keys(word(1, 5) for _ in range(random.randrange(60)))
        prefix, text, revision = word(0, 2), word(1, 2), random.randrange(2)
        under = [key for key in store.keys if key.startswith(prefix)]
        pages = all_pages(listing.list_children, store, prefix, revision=revision)
        assert await pages == sorted({entry_of(prefix, key) for key in under}), seed
        pages = all_pages(listing.search, store, text, prefix, revision=revision)
        assert await pages == [(key, False) for key in under if text in key], seed


@pytest.mark.parametrize("revision", [0, 7])
@pytest.mark.parametrize("folders", [0, 3, 100])
async def test_first_page_does_not_walk_the_store_for_each_entry(
    monkeypatch, folders, revision
):
    """The server counts the keys a few times, however many folders there are."""
    monkeypatch.setattr(listing, "PAGE_TIME_S", 999)
    monkeypatch.setattr(listing, "PAGE_ENTRIES", 20)
    monkeypatch.setattr(listing, "WINDOW_KEYS_MAX", 400)
    total = 20_000
    store = Keys(
        b"/tenant-%03d/%d" % (n % folders, n) if folders else b"/key-%05d" % n
        for n in range(total)
    )
    page = await listing.list_children(store, b"", revision=revision)
    assert len(page["entries"]) == min(folders or total, 20)
    assert store.counted <= 4 * total
    assert store.counted_in_history <= 2 * total
    assert store.requests <= 50
