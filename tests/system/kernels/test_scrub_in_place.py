"""The kernel's scrub makes no lookups, yet passes nothing that LMDB would reject."""

import os
from contextlib import closing
from itertools import product

import pytest

from revstore.common import kernels
from revstore.interfaces.backend import Durability, WriteBatch
from revstore_lmdb.pages import BIG_VALUE, PageFile
from revstore_member.state.mvcc.bulk.batches import read_in_place
from revstore_member.state.mvcc.checked import checked
from revstore_member.state.mvcc.checks.scrub import verify_view
from revstore_member.state.mvcc.tables import CURRENT, KEYSPACES
from tests.support.kernels import needs_kernels
from tests.system.kernels.compare_walk import PLUGINS, list_pages

ROWS = [(b"%06d" % n + b"-" * 300, bytes((5, 700, 5000)[n % 3])) for n in range(100)]


def structure(file, root, layout):
    """Yield the offsets of headers, pointers, nodes and links, in each kind of page."""
    header, pages = layout["header_bytes"], list_pages(file, root)
    for number, page, _ in (pages[0], pages[1], pages[3]):
        start = number * file.page_bytes
        yield from range(start, start + header + 2 * len(page.nodes) + 2)
        for pointer in memoryview(page.data[header : header + 4]).cast("H"):
            node = start + layout["origin"] + pointer
            yield from range(node, node + 21)
    link = next(node.value_at for node in page.nodes if node.flags == BIG_VALUE)
    yield from range(start + link, start + link + layout["link_bytes"])
    overflow = int.from_bytes(page.data[link : link + 8], "little") * file.page_bytes
    yield from range(overflow, overflow + header)


@needs_kernels
@pytest.mark.slow
@pytest.mark.parametrize("version", ["0.9", "1.0"])
def test_flips_that_the_kernel_passes_are_harmless(tmp_path, version):
    """After any flip in the structure, the kernel declines or the full scrub passes."""
    engine = PLUGINS.make_backend("lmdb", tmp_path, KEYSPACES, {"engine": version})
    path, batch = tmp_path / "data.mdb", WriteBatch()
    batch.keyspace(CURRENT).puts += ROWS
    with closing(checked(engine)) as backend, path.open("r+b") as handle:
        backend.write(batch, Durability.ORDERED)
        with backend.snapshot() as view, PageFile(path, version) as file:
            assert read_in_place(view, CURRENT, b"\0", None, 999, 1 << 30)
            root = view.engine._check(CURRENT, view.engine._rows[CURRENT]).tree.root
            offsets = list(structure(file, root, view.engine._mapped.layout))
        intact = path.read_bytes()
        for offset, bit in product(offsets, range(8)):
            os.pwrite(handle.fileno(), bytes([intact[offset] ^ 1 << bit]), offset)
            with backend.snapshot() as view:
                if scanned := read_in_place(view, CURRENT, b"\0", None, 999, 1 << 30):
                    assert scanned[0].pairs() == ROWS
                    with kernels.suspended():
                        list(verify_view(view))
            os.pwrite(handle.fileno(), intact[offset : offset + 1], offset)
