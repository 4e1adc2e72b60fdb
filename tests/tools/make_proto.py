"""Generates the ``*_pb2.py`` and ``*_pb2.pyi`` files from the ``.proto`` files.

Run by ``make proto``, which installs the exact compiler version used to generate the
committed code.
The generated modules are moved from protobuf's default descriptor pool into the
pool defined in ``_pool.py``, which explains why.
"""

from __future__ import annotations

import subprocess
import sys

from tests.support.repository import REPOSITORY

DEFAULT_POOL = "_descriptor_pool.Default()"
POOL_IMPORT = "from google.protobuf import descriptor_pool as _descriptor_pool\n"
PRIVATE_POOL_IMPORT = "from revstore.proto._pool import POOL as _POOL\n"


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
        text = module.read_text()
        text = text.replace(POOL_IMPORT, PRIVATE_POOL_IMPORT).replace(
            DEFAULT_POOL, "_POOL"
        )
        module.write_text(text)


if __name__ == "__main__":
    main()
