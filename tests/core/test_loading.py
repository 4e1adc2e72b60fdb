"""The shortcuts that load revstore faster change nothing that a program can see."""

import gc
import os
import pickle

import pytest

from revstore.loading import MANY_OBJECTS, import_quickly
from revstore.proto import rpc_pb2
from tests.support.programs import run_python

DESCRIBE = """
import pkgutil, sys
from importlib import import_module
from google.protobuf import message
from google.protobuf.internal import api_implementation
import google.protobuf.internal.builder

if sys.argv[1] == "builder":
    del api_implementation._c_module
import revstore.proto._pool

def describe(value):
    if isinstance(value, type) and issubclass(value, message.Message):
        nested = [getattr(value, each.name) for each in value.DESCRIPTOR.nested_types]
        return value.__module__, value.__qualname__, list(map(describe, nested))
    return value if isinstance(value, int) else type(value).__name__

assert revstore.proto._pool.IS_DIRECT == (sys.argv[1] == "direct")
for found in pkgutil.iter_modules(revstore.proto.__path__, "revstore.proto."):
    if found.name.endswith("_pb2"):
        names = vars(import_module(found.name))
        print([(name, describe(names[name])) for name in sorted(names) if name[0] != "_"])
"""
FORK = """
import gc, os
from revstore.loading import import_quickly

open("forking.py", "w").write('''
import gc, os
if not os.fork():
    os._exit(gc.isenabled())
status = os.waitstatus_to_exitcode(os.wait()[1])
''')
print(import_quickly("forking", "status").status)
"""


@pytest.fixture
def make_module(tmp_path, monkeypatch):
    def make(text):
        name = f"loaded_{os.urandom(8).hex()}"
        (tmp_path / f"{name}.py").write_text(text)
        monkeypatch.syspath_prepend(tmp_path)
        return name

    was_enabled = gc.isenabled()
    yield make
    (gc.enable if was_enabled else gc.disable)()


@pytest.mark.parametrize("is_enabled", [True, False])
def test_collector_rests_only_during_the_import(make_module, is_enabled):
    """It resumes after an error too, unless the program had disabled it."""
    (gc.enable if is_enabled else gc.disable)()
    name = make_module("import gc\nwas_enabled = gc.isenabled()")
    assert not import_quickly(name, "was_enabled").was_enabled
    assert gc.isenabled() == is_enabled
    with pytest.raises(ZeroDivisionError):
        import_quickly(make_module("1 / 0"), "name")
    assert gc.isenabled() == is_enabled


@pytest.mark.slow
@pytest.mark.parametrize("freeze", ["pass", "gc.freeze()"])
def test_only_the_program_freezes_objects(tmp_path, freeze):
    """What it has frozen stays so, and nothing is added."""
    (tmp_path / "large.py").write_text(
        f"lists = [[] for _ in range({2 * MANY_OBJECTS})]"
    )
    program = (
        "import gc; from revstore.loading import import_quickly\n"
        f"{freeze}\n"
        "before = gc.get_freeze_count()\n"
        "import_quickly('large', 'lists')\n"
        "assert 0.9 * before <= gc.get_freeze_count() <= before"
    )
    run_python("-c", program, cwd=tmp_path)


@pytest.mark.slow
def test_child_of_an_import_has_its_collector(tmp_path):
    """Any thread may fork while another one loads the library."""
    assert run_python("-c", FORK, cwd=tmp_path).strip() == "1"


@pytest.mark.slow
def test_messages_are_those_of_protobufs_builder():
    """Without the extension's private name, the public builder takes over."""
    direct = run_python("-c", DESCRIBE, "direct")
    assert "PutRequest" in direct
    assert direct == run_python("-c", DESCRIBE, "builder")


def test_messages_can_be_pickled():
    """pickle finds a class by its module and its qualified name."""
    request = rpc_pb2.PutRequest(key=b"key")
    assert pickle.loads(pickle.dumps(request)) == request
