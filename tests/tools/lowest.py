"""Prints pip constraints that pin each direct dependency to its declared lower bound.

A resolver's "lowest" mode would silently skip a bound that cannot be installed.
Development tools keep their locked versions. Indirect dependencies are left to pip,
because their locked versions need not suit the old packages.
"""

import re
import sys
import tomllib
from itertools import chain

from tests.support.repository import REPOSITORY


def lowest_pins(project):
    """Return the pins for the dependencies and all extras."""
    extras = project["optional-dependencies"].values()
    pins = set()
    for requirement in chain(project["dependencies"], *extras):
        if _name(requirement) == project["name"]:
            continue
        bound = re.match(r"[^;]*>=([\w.]+)", requirement)
        if bound is None:
            raise SystemExit(f"give {requirement!r} a lower bound in pyproject.toml")
        pins.add(f"{_name(requirement)}=={bound[1]}")
    return sorted(pins)


def main():
    document = tomllib.loads((REPOSITORY / "pyproject.toml").read_text())
    pins = lowest_pins(document["project"])
    entries = chain(*document["dependency-groups"].values())
    tools = {_name(entry) for entry in entries if isinstance(entry, str)}
    tools -= {_name(pin) for pin in pins}
    tools.remove("import-linter")  # Its locked version needs a newer rich.
    locked = (REPOSITORY / "constraints.txt").read_text().splitlines()
    pins += [line for line in locked if _name(line) in tools]
    sys.stdout.writelines(f"{pin}\n" for pin in pins)


def _name(requirement):
    return re.match(r"[\w.-]*", requirement)[0]


if __name__ == "__main__":
    main()
