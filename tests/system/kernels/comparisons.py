"""Finds the modules ``compare_NAME``.

Each has ``compare(seed)``, which returns the number of cases that it compared, and
``LONG_CASES``, the number for a long run.
"""

from importlib import import_module
from pathlib import Path

NAMES = sorted(
    path.stem.removeprefix("compare_")
    for path in Path(__file__).parent.glob("compare_*.py")
)


def load(name):
    return import_module(f"tests.system.kernels.compare_{name}")


def run(name, seed):
    """Run one seed, and return its number of cases. A failure names its command."""
    try:
        return load(name).compare(seed)
    except BaseException as error:
        error.add_note(
            f"python -m tests.system.kernels.fuzz {name} --seed {seed} --seconds 0"
        )
        raise
