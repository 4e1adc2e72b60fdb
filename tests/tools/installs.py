"""Installs revstore as users do, without extras, and uses each installation.

    python -m tests.tools.installs WHEEL [TRIAL ...]

Each trial runs in a clean shell and an empty folder, on the default ports.
The trials with pip, and the tutorial's full conformance run, take long. They run only
if they are named.
"""

import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
from contextlib import suppress
from itertools import chain, product
from pathlib import Path

from tests.support.repository import REPOSITORY, relative, tracked
from tests.tools.pages import script

BIN = Path(sys.executable).parent
TIMEOUT_S = 1800
"""Only ends a trial that hangs. One can take over ten minutes beside the slow tests."""

TUTORIAL = REPOSITORY / "docs/plugins/writing.md"
QUICK_RUN = "$ revstore conformance run mykv --quick"
FULL_RUN = "$ revstore conformance run mykv --report"
NO_KERNELS = "export REVSTORE_KERNELS=0\n"
"""Saves a build; the README's trial compiles the kernels, and the wheel has them."""

SMOKE_TEST = """
for backend in lmdb rocksdb; do
  printf 'name: smoke\\ndata-dir: %s\\n' "served-$backend" >etcd.yml
  revstore serve --config-file etcd.yml --backend $backend 2>server.log &
  server=$!
  revstore ctl --command-timeout 60s --dial-timeout 60s put greeting hello
  revstore ctl --command-timeout 60s --dial-timeout 60s get greeting | grep -qx hello
  $python -c 'import urllib.request as http
assert b"etcd_server_has_leader 1" in http.urlopen("http://127.0.0.1:2379/metrics").read()'
  kill -TERM $server
  wait $server
  grep -q "\\"backend\\":\\"$backend\\"" server.log
  $python -c 'import revstore, sys
with revstore.open("embedded-" + sys.argv[1], backend=sys.argv[1]) as store:
    store.put("greeting", "hello")
    assert store.get("greeting") is not None' $backend
done
hint=$(revstore conformance run memory --quick 2>&1 | sed -n 's/.*install it with: //p' || true)
eval "$hint"
$python -c 'import hypothesis'
"""


def trials(wheel):
    """Yield the name, the working directory and the script of each trial."""
    readme = (REPOSITORY / "README.md").read_text("utf-8")
    # CI runs the README's test commands itself.
    yield "README", "revstore", script(readme, check_output=True, skip=("make test",))
    guide = (REPOSITORY / "docs/install.md").read_text("utf-8")
    yield "install guide", "revstore", script(guide, check_output=True)
    start = "set -ex -o pipefail\nPATH=$PWD/bin:$PATH\n"
    yield (
        "wheel, with uv",
        ".",
        f"{start}export UV_TOOL_DIR=$PWD/tools UV_TOOL_BIN_DIR=$PWD/bin\n"
        f"mkdir bin; ln -s '{BIN}/uv' bin; uv tool install -q '{wheel}'\n"
        f"python=tools/revstore/bin/python\n{SMOKE_TEST}",
    )
    yield (
        "git URL, with pipx",
        ".",
        f"{start}{NO_KERNELS}"
        "export PIPX_HOME=$PWD/pipx PIPX_BIN_DIR=$PWD/bin PIPX_MAN_DIR=$PWD\n"
        f"mkdir bin; ln -s '{BIN}/pipx' bin; pipx install -q 'git+file://{REPOSITORY}'\n"
        f"python=pipx/venvs/revstore/bin/python\n{SMOKE_TEST}",
    )
    before, after = TUTORIAL.read_text("utf-8").split(f"{QUICK_RUN}\n{FULL_RUN}")
    # The template has no options.
    after = re.sub(r" --set \S+", "", after)
    tutorial = f"{before}{QUICK_RUN} --report{after}"
    yield "plugin tutorial", ".", NO_KERNELS + script(tutorial, check_output=False)


def tutorial_on_leveldb():
    """Return the tutorial's script, with the page's files in place of the template's."""
    creation, rest = TUTORIAL.read_text("utf-8").split("## Use your own engine")
    sources = re.findall(r"```python\n(.*?)```", rest, re.DOTALL)
    lines = [script(creation, check_output=False), "pip install -q plyvel"]
    names = ("backend.py", "declarations.py", "plugin.py")
    for name, source in zip(names, sources, strict=True):
        lines.append(f"printf %s {shlex.quote(source)} >src/revstore_mykv/{name}")
    lines.append(script(rest, check_output=False))
    return "\n".join(lines)


def release_trials(wheel):
    """Yield the tutorial as typed, and each source with and without a C compiler."""
    yield "pip: plugin tutorial, in full", ".", tutorial_on_leveldb()
    [sdist] = wheel.parent.glob("*.tar.gz")
    sources = {"wheel": wheel, "sdist": sdist, "git URL": f"git+file://{REPOSITORY}"}
    hide_compiler = "mkdir bin; ln -s $(command -v git grep sed) bin; PATH=$PWD/bin"
    for (name, source), has_compiler in product(sources.items(), (True, False)):
        kernels = "compiled" if has_compiler or name == "wheel" else "none"
        yield (
            f"pip: {name}, {'with' if has_compiler else 'without'} a compiler",
            ".",
            "set -ex -o pipefail\nunset CC REVSTORE_KERNELS\npython3 -m venv env\n"
            f"{'' if has_compiler else hide_compiler}\nPATH=$PWD/env/bin:$PATH\n"
            # A cached wheel would come from the other trial.
            f"pip install -q --no-cache-dir '{source}'\n"
            f"revstore version | grep '^Kernels: {kernels}'\n"
            f"python=python\n{SMOKE_TEST}",
        )


def run(directory, commands):
    """Run a script beside a copy of the repository; return True if it succeeds."""
    environment = {**os.environ, "PIP_CONSTRAINT": str(REPOSITORY / "constraints.txt")}
    environment["UV_CONSTRAINT"] = environment["PIP_CONSTRAINT"]
    environment["UV_SYSTEM_CERTS"] = "true"
    environment.pop("VIRTUAL_ENV", None)
    path = environment["PATH"].split(os.pathsep)
    environment["PATH"] = os.pathsep.join(part for part in path if Path(part) != BIN)
    with tempfile.TemporaryDirectory() as folder:
        for source in tracked():
            target = Path(folder, "revstore", relative(source))
            target.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(source, target)
        shell = subprocess.Popen(
            ["bash", "--norc", "-c", commands],
            cwd=Path(folder, directory),
            env=environment,
            start_new_session=True,
        )
        try:
            if shell.wait(TIMEOUT_S) == 0:
                return True
        except subprocess.TimeoutExpired:
            print(f"gave up after {TIMEOUT_S} s", flush=True)  # noqa: T201
        finally:
            # A failed script leaves its servers behind.
            with suppress(ProcessLookupError):
                os.killpg(shell.pid, signal.SIGKILL)
        for log in Path(folder, directory).rglob("*.log"):
            if log.stem in ("server", "foreground"):
                print(f"{log.name}:\n{log.read_text('utf-8', 'replace')}")  # noqa: T201
        return False


def main(wheel, *only):
    """Run the trials, or those whose name starts with one of ``only``."""
    wheel = Path(wheel).resolve()
    optional = release_trials(wheel) if only else ()
    for name, directory, commands in chain(trials(wheel), optional):
        if name.startswith(only or ""):
            if not run(directory, commands):
                return f"FAILED: {name}"
            print(f"passed: {name}", flush=True)  # noqa: T201
    return 0


if __name__ == "__main__":
    # A trial has its own session, which only ``run`` can end.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    sys.exit(main(*sys.argv[1:]))
