"""A short script loads only what it uses."""

import pytest

from revstore_replica.startup.preload import DEFERRED
from tests.support.programs import run_python

SCRIPT = """
import sys, revstore
with revstore.open("data") as store:
    store.put("a", "b")
print(*sys.modules)
"""
OWN_MODULES_MAX = 340
"""Each costs every script about 0.2 ms. Import a rarely used one where it is needed."""
UNUSED = {
    "_hashlib",
    "asyncio",
    "concurrent.futures",
    "google.protobuf.descriptor_pool",
    "importlib.metadata",
    "revstore_api.maintenance",
    "revstore_client",
    "revstore_server",
    "socket",
    "revstore_library.codecs",
}


@pytest.mark.slow
def test_script_loads_few_modules(tmp_path):
    """The first run creates the store, and the second opens it."""
    preloaded = run_python("-c", "import sys; print(*sys.modules)").split()
    run_python("-c", SCRIPT, cwd=tmp_path)
    loaded = set(run_python("-c", SCRIPT, cwd=tmp_path).split()) - set(preloaded)
    assert not loaded & {*UNUSED, *DEFERRED}
    own = sorted(name for name in loaded if name.startswith("revstore"))
    assert len(own) <= OWN_MODULES_MAX, own


@pytest.mark.slow
def test_member_that_serves_others_defers_nothing(tmp_path):
    """A later import could fail, or load the files of another release."""
    script = SCRIPT.replace('"data"', '"data", shared=True')
    assert set(run_python("-c", script, cwd=tmp_path).split()) >= set(DEFERRED)
