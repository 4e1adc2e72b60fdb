"""Records encrypted data directories, and the stored form of an external log's data.

Run ``python -m tests.system.released.stored_layers NAME`` for each new stored form of
layers, and commit ``layers/NAME``. The tests find every folder there. Never rewrite a
folder.
"""

import json
import multiprocessing
import os
import sys
import tempfile
from pathlib import Path
from unittest.mock import create_autospec

import revstore
from revstore.interfaces.external_log import ExternalLog, LogBatch, LogSnapshot
from revstore.plugin.manager import PluginManager
from revstore_member.layers.external import LayeredLog
from revstore_member.layers.stack import Layers
from tests.support.stores.converting import open_store
from tests.support.stores.layers import encrypt
from tests.support.stores.released_data import contents
from tests.system.released import stored

DATA = Path(__file__).with_name("layers")
BATCH = LogBatch(2, 1, 5, 6, b"a batch")
CHUNKS = [b"a header", b"some rows"]


def external_log(service, scratch):
    layer = PluginManager().make_layer("encrypt", encrypt(scratch, 1)["encrypt"])
    return LayeredLog(service, Layers({"encrypt": layer}))


def _fill(directory, backend):
    """Leave rows or a snapshot with key 1, and unflushed entries with key 2."""
    with open_store(directory, backend="lmdb") as store:
        stored._write_flushed_part(store)
    layer = encrypt(directory.parent, 1)
    open_store(directory, backend=backend, layer=layer, convert_backend=True).close()
    layer = encrypt(directory.parent, 2, 1)
    with open_store(directory, layer=layer, flush_interval_s=3600.0) as store:
        stored._write_logged_part(store)
        os._exit(0)


def record(folder, scratch):
    """Give every backend the same history, and save the results in a new folder."""
    folder.mkdir(parents=True)
    for backend in stored.BACKENDS:
        directory = scratch / f"encrypted-{backend}-killed"
        context = multiprocessing.get_context("spawn")
        writer = context.Process(target=_fill, args=(directory, backend))
        writer.start()
        writer.join()
        assert writer.exitcode == 0, directory.name
        stored._pack(directory, folder)
    service = create_autospec(ExternalLog)
    log = external_log(service, scratch)
    log.append(2, 4, BATCH)
    log.save_snapshot(LogSnapshot(6, 2, CHUNKS))
    chunks = service.save_snapshot.call_args.args[0].chunks
    with revstore.open(directory, layer=encrypt(scratch, 2, 1)) as store:
        document = {
            "contents": contents(store),
            "batch": service.append.call_args.args[2].data.hex(),
            "chunks": [chunk.hex() for chunk in chunks],
        }
    (folder / "contents.json").write_text(json.dumps(document, indent=0) + "\n")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        record(DATA / sys.argv[1], Path(temporary))
