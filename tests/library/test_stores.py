"""Tests that all kinds of stores behave the same."""

from __future__ import annotations

import asyncio
import math
from pathlib import Path
from typing import Any

import pytest

import revstore
from revstore.codecs import Text
from revstore.embedded.settings import TUNABLE
from revstore.errors import Unavailable, UsageError
from tests.library.cases import CASES, Case
from tests.library.stores import Open


@pytest.mark.parametrize("case", CASES, ids=lambda case: case.__name__)
async def test_store_cases(open_store: Open, case: Case) -> None:
    """All test cases pass with all kinds of stores."""
    async with await open_store() as store:
        await store.delete(prefix="")
        await case(store)


async def test_closed_stores_reject_calls(open_store: Open) -> None:
    """Calls and waiting watchers raise errors; closing again has no effect."""
    store = await open_store()
    revision = (await store.put("a", "1")).revision
    watcher = await store.watch("never").started()
    reading = asyncio.create_task(watcher.next_event(20.0))
    await asyncio.sleep(0.05)
    await store.close()
    await store.close()
    with pytest.raises(revstore.WatchCanceled, match="closed") as caught:
        await reading
    assert caught.value.next_revision > revision
    for call in (store.get, store.count, store.delete, store.to_arrow):
        with pytest.raises(Unavailable, match="closed"):
            await call("a")
    with pytest.raises(Unavailable, match="closed"):
        store.watch("a")


async def test_an_invalid_codec_is_rejected(open_store: Open) -> None:
    """After the error, the store can be opened with a valid codec."""
    with pytest.raises(UsageError, match=r"Text\(\)"):
        await open_store(codec=Text)
    async with await open_store(codec=Text()) as store:
        assert await store.get("none") is None


@pytest.mark.parametrize("url", ["http://db1:2379", "tcp://[::1]:1", "db1:2379"])
def test_open_rejects_urls(url: str) -> None:
    """``open`` suggests ``connect`` and does not create a directory."""
    with pytest.raises(UsageError, match=r"revstore\.connect"):
        revstore.open(url)
    assert not Path(url).exists()


@pytest.mark.parametrize("key", [b"", b"user/1", b"\x00:\xff%41 \n", "\u00e9".encode()])
def test_positions_convert_to_text(key: bytes) -> None:
    """Positions with any key can be converted to text and back."""
    position = revstore.Position(17, key)
    assert revstore.Position.parse(str(position)) == position
    assert f"{position}".isascii()
    for wrong in ("", "17", "a:b", "-1:k"):
        with pytest.raises(UsageError, match="text of a position"):
            revstore.Position.parse(wrong)


def test_repr_of_rows() -> None:
    """``repr`` shows the first rows without consuming them."""
    with revstore.open(":memory:", codec=Text()) as store:
        store.put_many(dict.fromkeys("abcd", "v"))
        rows = store.range()
        assert "key=b'c'" in repr(rows)
        assert "...]" in repr(rows)
        assert len(list(rows)) == 4
        assert "delete" not in repr(store.history("a"))


def test_backup_and_restore(open_store: Open, tmp_path: Path) -> None:
    """A backup of any store can be restored to a directory."""

    async def session() -> revstore.HashResult:
        async with await open_store() as store:
            await store.put("saved", "1")
            assert (
                await store.backup(tmp_path / "file")
                == (tmp_path / "file").stat().st_size
            )
            return await store.hash_kv()

    expected = asyncio.run(session())
    revstore.restore(tmp_path / "file", tmp_path / "restored")
    with revstore.open(tmp_path / "restored") as store:
        pair = store.get("saved")
        assert pair is not None
        assert pair.value == b"1"
        assert store.hash_kv(expected.revision).revision == expected.revision


def test_invalid_settings_are_rejected(tmp_path: Path) -> None:
    """``open`` and ``connect`` check all numeric options before creating anything."""
    numbers = {name for name, kind in TUNABLE.items() if "Meta" in repr(kind)}
    assert len(numbers) > 15
    for name in {"timeout_s", *numbers}:
        for wrong in (-1, math.nan, "7"):
            options: dict[str, Any] = {name: wrong}
            with pytest.raises(UsageError, match=name):
                revstore.open(tmp_path / "data", **options)
    with pytest.raises(UsageError, match="one process at a time"):
        revstore.open(tmp_path / "data", read_only=True)
    assert not any(tmp_path.iterdir())
    with pytest.raises(UsageError, match=r"^timeout_s must be"):
        revstore.connect("http://127.0.0.1:1", timeout_s=-1)
    with pytest.raises(UsageError, match=r"^connect_timeout_s must be"):
        revstore.connect("http://127.0.0.1:1", connect_timeout_s=-1)
