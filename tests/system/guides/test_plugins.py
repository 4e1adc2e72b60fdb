"""The guides to backends and external logs work as typed.

``tests/tools/installs.py`` also runs their installation steps, and LevelDB.
"""

import os
import re
import shlex

import pytest

from tests.support.cluster import free_host
from tests.support.manual import follow, page, section
from tests.support.plugins.distributions import Site
from tests.support.process import REVSTORE, LoggingProcess, run_command

BACKENDS = "plugins/writing.md"
EXTERNAL_LOGS = "plugins/external-logs.md"
INSTALLATION = re.compile(r"^\$ (pip|python3|\.|cd) .*\n", re.MULTILINE)

pytestmark = pytest.mark.slow


@pytest.fixture
def create(tmp_path, monkeypatch):
    """Return a function that follows a guide's opening, and returns the new package."""

    def follow_opening(guide, name):
        # This stands for the editable installation.
        source = tmp_path / f"revstore-{name}/src"
        entries = {name: f"revstore_{name}.plugin"}
        Site(tmp_path).distribution(f"revstore-{name}", entries)
        monkeypatch.setenv("PYTHONPATH", f"{tmp_path}:{source}", prepend=os.pathsep)
        monkeypatch.chdir(tmp_path)
        opening = page(guide).partition("\n## ")[0]
        follow(INSTALLATION.sub("", opening), tmp_path)
        return source / f"revstore_{name}"

    return follow_opening


def typed(guide, start):
    """Return the guide's only command that starts like this."""
    (arguments,) = re.findall(rf"^revstore ({start}.*)", page(guide), re.MULTILINE)
    return [REVSTORE, *shlex.split(arguments)]


def test_new_backend_works_and_takes_the_pages_descriptor(create):
    """The page's ``plugin.py`` loads without the driver, and has its option."""
    package = create(BACKENDS, "mykv")
    text = section(BACKENDS, "Register the backend")
    declarations, registration = re.findall(r"```python\n(.*?)```", text, re.DOTALL)
    (package / "declarations.py").write_text(declarations)
    (package / "plugin.py").write_text(registration)
    shown = run_command(REVSTORE, "plugins", "show", "mykv")
    assert "cache_bytes (int) = 67108864" in shown


def test_new_external_log_works(create):
    """The project has the definitions that the page says to rewrite."""
    package = create(EXTERNAL_LOGS, "mylog")
    steps = section(EXTERNAL_LOGS, "Use your own service").partition("\n### ")[0]
    definitions = re.findall(r"^\| `(\w+)` \| `(\S+)` \|", steps, re.MULTILINE)
    assert definitions
    for name, file in definitions:
        assert re.search(rf"(def|class) {name}\(", (package / file).read_text())


@pytest.mark.long
def test_external_log_passes_the_suite(create):
    """No clause fails or is left out."""
    create(EXTERNAL_LOGS, "mylog")
    run_command(*typed(EXTERNAL_LOGS, "conformance run"))


@pytest.mark.long
def test_demo_on_an_external_log(create, tmp_path):
    """Three members elect a leader."""
    create(EXTERNAL_LOGS, "mylog")
    command = [*typed(EXTERNAL_LOGS, "demo"), f"--host={free_host()}"]
    with LoggingProcess(command, tmp_path / "demo.log", None) as demo:
        demo.spawn()
        try:
            demo.wait_for_log(lambda text: "is the leader" in text or None)
        finally:
            assert demo.stop() == 0


@pytest.mark.long
@pytest.mark.parametrize(
    ("guide", "name"), [(BACKENDS, "mykv"), (EXTERNAL_LOGS, "mylog")]
)
def test_comparison_includes_the_plugin(create, guide, name):
    """The report names it."""
    create(guide, name)
    assert name in run_command(*typed(guide, "bench compare"), "--minutes=0.5")
