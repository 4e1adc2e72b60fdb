"""Generates the ``*_pb2.py`` and ``*_pb2.pyi`` files from the ``.proto`` files.

Run by ``make proto``, which installs the exact compiler version used to generate the
committed code.
The generated modules are moved from protobuf's default descriptor pool into the
pool defined in ``_pool.py``, which explains why.
"""

from __future__ import annotations

import re
import subprocess
import sys

from tests.support.repository import REPOSITORY

REPLACEMENTS = {
    r"from google.protobuf import descriptor_pool as .*": (
        "from revstore.proto._pool import POOL as _POOL"
    ),
    r"_descriptor_pool.Default\(\)": "_POOL",
    r"from google.protobuf.internal import builder as .*": (
        "from revstore.proto._pool import define_names as _define_names"
    ),
    r"_builder.BuildTopDescriptorsAndMessages": "_define_names",
    r".*(_symbol_database|_builder.BuildMessageAndEnumDescriptors).*\n": "",
}


def use_private_pool(text: str) -> str:
    for pattern, replacement in REPLACEMENTS.items():
        text = re.sub(pattern, replacement, text)
    return text


def main() -> None:
    """Regenerate every protobuf module in this directory."""
    here = REPOSITORY / "core" / "revstore" / "proto"
    root = here.parent.parent
    protos = sorted(here.glob("*.proto"))
    command = [sys.executable, "-m", "grpc_tools.protoc", f"-I{root}"]
    command += [f"--python_out={root}", f"--pyi_out={root}", *map(str, protos)]
    subprocess.run(command, check=True)
    for proto in protos:
        module = proto.with_name(f"{proto.stem}_pb2.py")
        module.write_text(use_private_pool(module.read_text()))


if __name__ == "__main__":
    main()
