"""A short script loads only what it uses."""

import pytest

from tests.support.programs import run_python

SCRIPT = """
import sys, revstore
with revstore.open("data") as store:
    store.put("a", "b")
print(*sys.modules)
"""
OWN_MODULES_MAX = 350
"""Each costs every script about 0.2 ms. Import a rarely used one where it is needed."""
UNUSED = {
    "_hashlib",
    "asyncio",
    "concurrent.futures",
    "google.protobuf.descriptor_pb2",
    "google.protobuf.descriptor_pool",
    "importlib.metadata",
    "revstore_api.maintenance",
    "revstore_client",
    "revstore_server",
    "socket",
    "tempfile",
}


@pytest.mark.slow
def test_script_loads_few_modules(tmp_path):
    """The first run creates the store, and the second opens it."""
    preloaded = run_python("-c", "import sys; print(*sys.modules)").split()
    run_python("-c", SCRIPT, cwd=tmp_path)
    loaded = set(run_python("-c", SCRIPT, cwd=tmp_path).split()) - set(preloaded)
    assert not loaded & UNUSED
    own = sorted(name for name in loaded if name.startswith("revstore"))
    assert len(own) <= OWN_MODULES_MAX, own
