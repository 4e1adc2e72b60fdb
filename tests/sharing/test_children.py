"""Shared stores in forked children and in process pools."""

import pytest

from tests.library.programs import run_python

pytestmark = pytest.mark.slow

POOL = """
import multiprocessing, sys
from concurrent.futures import ProcessPoolExecutor
import revstore
from revstore.codecs import Json

def write(store):
    return store.put("key", 1).revision

if __name__ == "__main__":
    context = multiprocessing.get_context(sys.argv[1])
    with revstore.open("data", shared=True, codec=Json(int)) as store:
        with ProcessPoolExecutor(2, context) as pool:
            assert len(set(pool.map(write, [store] * 20))) == 20
        print(store.get("key").version)
"""


@pytest.mark.parametrize("method", ["fork", "spawn"])
def test_pool_gets_the_store(tmp_path, method):
    """It arrives with its codec."""
    (tmp_path / "program.py").write_text(POOL)
    assert run_python("program.py", method, cwd=tmp_path).strip() == "20"
