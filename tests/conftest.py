"""Suite-wide options and support for ``async`` tests."""

from __future__ import annotations

import asyncio
import gc
import inspect
import os
import shutil
import signal
from collections.abc import Iterator
from contextlib import AbstractAsyncContextManager, AsyncExitStack
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from uuid import uuid4

import hypothesis
import pytest

from tests.support import skips
from tests.support.sampling import mark_cases
from tests.support.virtual_loop import VirtualLoop

pytest_plugins = ["revstore.testing"]

# pytest explains a failed assertion only in tests, and in the helpers named here.
pytest.register_assert_rewrite(
    "tests.system.lives.life",
    "tests.plugins.member.replica.leases",
    "tests.support.cli",
    "tests.support.servers.backups",
    "tests.support.stores.released_data",
)

# A busy machine must not fail a test.
hypothesis.settings.register_profile("revstore", deadline=None)
hypothesis.settings.load_profile("revstore")


TMPFS_ROOT = Path("/dev/shm")
TEST_TIMEOUT_S = 10_000.0
"""Timeout for ``async`` tests on virtual time; the others use pytest-timeout."""


def pytest_configure() -> None:
    """Handle SIGINT even if a shell started pytest in the background.

    Background jobs ignore SIGINT, and the programs that the tests interrupt would
    inherit that.
    """
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add ``--long``: many more random operations and timings, with shrinking."""
    parser.addoption("--long", action="store_true", help="run longer randomized tests")


@pytest.hookimpl(wrapper=True)
def pytest_collection():
    """Collect without the garbage collector, which would rescan every new test."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.enable()


@pytest.hookimpl(wrapper=True)
def pytest_pycollect_makeitem(collector):
    """Sample each test while all its cases are there, whichever were asked for."""
    cases = yield
    if isinstance(cases, list) and cases:
        mark_cases(cases, collector.config.getoption("--long"))
    return cases


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport():
    """In CI, fail a test or a module that is skipped for a missing tool."""
    report = yield
    skips.fail_if_tool_is_missing(report, os.environ.get(skips.VARIABLE))
    return report


pytest_make_collect_report = pytest_runtest_makereport


def pytest_sessionfinish():
    """Let pytest's last collection find what the session's fixtures leaked."""
    gc.unfreeze()


@pytest.fixture(scope="module", autouse=True)
def collect_garbage():
    """Keep collections short, and report a module's unclosed resources at its end.

    Freezing at the end would hide the fixtures' leaks, as pytest still holds their
    values. They are reported when the next module starts.
    """
    gc.collect()
    gc.freeze()
    yield
    gc.collect()


@pytest.fixture(scope="module", autouse=True)
def state_directory(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """Keep the commands' receipts out of the user's home, and of other modules."""
    with pytest.MonkeyPatch.context() as patch:
        path = tmp_path_factory.getbasetemp() / f"state-{uuid4().hex}"
        patch.setenv("XDG_STATE_HOME", str(path))
        yield


@pytest.fixture(scope="session")
def long_run(request: pytest.FixtureRequest) -> bool:
    """True if ``--long`` was given."""
    return bool(request.config.getoption("--long"))


@pytest.fixture
def tmpfs_path(tmp_path: Path) -> Iterator[Path]:
    """A directory on tmpfs if available, for tests that need no real disk."""
    # Containers often have only 64 MB there.
    if not TMPFS_ROOT.is_dir() or shutil.disk_usage(TMPFS_ROOT).free < 1 << 30:
        yield tmp_path
        return
    with TemporaryDirectory(dir=TMPFS_ROOT, prefix="revstore-") as path:
        yield Path(path)


@pytest.fixture
def virtual_time() -> type[VirtualLoop]:
    """Run the requesting ``async`` test on virtual time."""
    return VirtualLoop


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> bool | None:
    """Run an ``async`` test on its own event loop.

    Arguments that are asynchronous context managers are entered on that loop, and the
    test receives the resulting values.
    """
    if not inspect.iscoroutinefunction(pyfuncitem.obj):
        return None
    fixtures: dict[str, Any] = pyfuncitem.funcargs
    arguments = {name: fixtures[name] for name in pyfuncitem._fixtureinfo.argnames}

    async def run() -> None:
        async with asyncio.timeout(TEST_TIMEOUT_S), AsyncExitStack() as stack:
            for name, value in arguments.items():
                if isinstance(value, AbstractAsyncContextManager):
                    arguments[name] = await stack.enter_async_context(value)
            await pyfuncitem.obj(**arguments)

    with asyncio.Runner(loop_factory=fixtures.get("virtual_time")) as runner:
        runner.run(run())
    return True
