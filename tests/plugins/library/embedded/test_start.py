"""A short script loads only what it uses."""

import pytest

from revstore_member.replica.startup.preload import DEFERRED
from tests.support.programs import run_python

SCRIPT = """
import sys, revstore
from revstore_library.embedded import store_thread

store_thread.SHORT_SCRIPT_S = 1e9  # The machine may be busy.
with revstore.open("data") as store:
    store.put("a", "b")
print(*sys.modules)
"""
NO_IMPORTS = """
import sys, revstore
from revstore_library.embedded import store_thread

class Unreadable:
    def find_spec(self, name, path, target=None):
        raise OSError(24, "Too many open files", name)

store_thread.SHORT_SCRIPT_S = {short_s}
with revstore.open("data") as store:
    for _ in range(2):  # The timers run after the first.
        store.sync()
    sys.meta_path.insert(0, Unreadable())
    store.run(lambda replica: setattr(replica.applier, "_slow_s", 0))
    store.put("a", "b", ttl_s={ttl_s})
    assert store.get("a").value == b"b"
    store.put("a", "c")
"""
OWN_MODULES_MAX = 382
"""Each costs every script about 0.2 ms. Import a rarely used one where it is needed."""
UNUSED = {
    "_hashlib",
    "asyncio",
    "concurrent.futures",
    "google.protobuf.descriptor_pool",
    "importlib.metadata",
    "revstore_member.api.maintenance",
    "revstore_library.client",
    "revstore_member.server",
    "socket",
    "revstore_library.store.codecs",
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
@pytest.mark.parametrize(("short_s", "ttl_s"), [(1e9, None), (0, 600)])
def test_open_store_needs_no_import(tmp_path, short_s, ttl_s):
    """A slow write is logged at any time, and leases work once the store has aged."""
    script = NO_IMPORTS.format(short_s=short_s, ttl_s=ttl_s)
    run_python("-c", script, cwd=tmp_path)


@pytest.mark.slow
def test_member_that_serves_others_defers_nothing(tmp_path):
    """A later import could fail, or load the files of another release."""
    script = SCRIPT.replace('"data"', '"data", shared=True')
    assert set(run_python("-c", script, cwd=tmp_path).split()) >= set(DEFERRED)
