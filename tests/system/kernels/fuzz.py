"""Runs the comparisons under AddressSanitizer and UndefinedBehaviorSanitizer.

python -m tests.system.kernels.fuzz [NAME ...] [--seconds 600] [--seed 0]
"""

import argparse
import importlib.machinery
import importlib.util
import os
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from itertools import count

from tests.support.repository import REPOSITORY

SANITIZED = REPOSITORY / ".sanitized"


class SanitizedKernels:
    """Imports each kernel from its sanitized build."""

    @staticmethod
    def find_spec(name, path=None, target=None):
        if not name.endswith("_kernel"):
            return None
        suffix = importlib.machinery.EXTENSION_SUFFIXES[0]
        file = SANITIZED / (name.replace(".", "/") + suffix)
        return importlib.util.spec_from_file_location(name, file)


def fuzz(name, first_seed, seconds):
    sys.meta_path.insert(0, SanitizedKernels)
    from revstore.common import kernels
    from tests.system.kernels import comparisons

    assert kernels.status() == kernels.IN_USE, kernels.status()
    comparisons.load(name)
    cases, deadline = 0, time.process_time() + seconds
    for seed in count(first_seed):
        # A sanitizer ends the process at once.
        (SANITIZED / f"{name}.seed").write_text(str(seed))
        cases += comparisons.run(name, seed)
        if time.process_time() >= deadline:
            break
    sys.stdout.write(
        f"{name}: seeds {first_seed} to {seed}, {cases} cases, no finding\n"
    )


def sanitizer_environment():
    compiler = os.environ.get("CC", "cc")
    libraries = [
        subprocess.check_output([compiler, f"-print-file-name={name}"], text=True)
        for name in ("libasan.so", "libstdc++.so.6")
    ]
    return {
        **os.environ,
        "LD_PRELOAD": " ".join(map(str.strip, libraries)),
        # Python leaks at exit, and its own allocator would hide an overrun.
        "ASAN_OPTIONS": "detect_leaks=0:allow_user_segv_handler=0",
        "PYTHONMALLOC": "malloc",
        "REVSTORE_KERNELS": "required",
    }


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*")
    parser.add_argument("--seconds", type=float, default=600, help="of CPU time")
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--child", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.child:
        return fuzz(options.names[0], options.seed, options.seconds)
    from tests.system.kernels.comparisons import NAMES

    if unknown := set(options.names) - set(NAMES):
        parser.error(f"no comparison for {sorted(unknown)}; choose from {NAMES}")
    build = [sys.executable, REPOSITORY / "build_kernels.py", "--sanitize", SANITIZED]
    subprocess.run(build, check=True)

    def run(name):
        command = [sys.executable, "-m", "tests.system.kernels.fuzz", name, "--child"]
        command += [f"--seconds={options.seconds}", f"--seed={options.seed}"]
        if subprocess.run(
            command, env=sanitizer_environment(), cwd=REPOSITORY
        ).returncode:
            seed = SANITIZED / f"{name}.seed"
            return f"{name} at seed {seed.read_text() if seed.exists() else 'none'}"

    with ThreadPoolExecutor(len(NAMES)) as pool:
        failures = list(filter(None, pool.map(run, options.names or NAMES)))
    return f"FAILED: {', '.join(failures)}" if failures else None


if __name__ == "__main__":
    sys.exit(main())
