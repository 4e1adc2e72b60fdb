"""The library's tests of earlier releases, taken from git, pass on today's code."""

import subprocess
import sys

import pytest

from tests.support.releases import unpack
from tests.support.repository import REPOSITORY
from tests.system.released.library_tests import EXCEPTIONS, SUITES

pytestmark = pytest.mark.slow

CASES = [(commit, path) for commit, paths in SUITES.items() for path in paths]
NEEDED = ("tests", "docs", "examples", "README.md", "pyproject.toml")
"""None of the release's packages, so that its tests can import only today's."""
OPTIONS = (
    # A later release may deprecate what these tests do.
    "-Wdefault::DeprecationWarning",
    # The type checkers take minutes, and test no behavior.
    "-k=not type_check",
    "--tb=short",
)
CONFTEST = """
EXCEPTIONS = {exceptions!r}
collect_ignore = [name for name in EXCEPTIONS if name.endswith(".py")]

def pytest_collection_modifyitems(items):
    items[:] = [item for item in items if item.nodeid.split("[")[0] not in EXCEPTIONS]
"""
"""``--deselect`` would also leave out each test whose name starts with a listed one."""


@pytest.mark.long
@pytest.mark.parametrize(("commit", "path"), CASES)
def test_released_tests_pass(commit, path, tmp_path_factory):
    """They run unchanged, with their own helpers, except for those on the list."""
    # A short name, since the tests put Unix sockets below it.
    root = tmp_path_factory.mktemp("r")
    unpack(commit, root, *NEEDED)
    (root / ".tools").symlink_to(REPOSITORY / ".tools")
    (root / "conftest.py").write_text(CONFTEST.format(exceptions=[*EXCEPTIONS[commit]]))
    command = [sys.executable, "-m", "pytest", path, f"--basetemp={root / 'tmp'}"]
    result = subprocess.run(
        [*command, *OPTIONS], cwd=root, capture_output=True, text=True, check=False
    )
    # A run without tests fails too.
    assert result.returncode == 0, result.stdout + result.stderr


@pytest.mark.parametrize("commit", SUITES)
def test_each_exception_exists(commit, tmp_path):
    """The list names only tests that would otherwise run."""
    unpack(commit, tmp_path, *SUITES[commit])
    for exception in EXCEPTIONS[commit]:
        module, _, function = exception.partition("::")
        source = (tmp_path / module).read_text()
        assert not function or f"def {function}(" in source, exception
