"""``revstore version``."""

from __future__ import annotations

import platform

import click

from revstore.common import kernels
from revstore.version import ETCD_API_VERSION, ROW_FORMAT, revstore_version


@click.command()
def version() -> None:
    """Print the revstore and etcd API versions, the kernels and the data format."""
    print_version()


def print_version() -> None:
    """Print version information. The second line uses etcd's format."""
    machine = platform.machine()
    architecture = {"x86_64": "amd64", "aarch64": "arm64"}.get(machine, machine)
    lines = [
        f"revstore Version: {revstore_version()}",
        f"etcd Version: {ETCD_API_VERSION}",
        f"Python Version: {platform.python_version()}",
        f"OS/Arch: {platform.system().lower()}/{architecture}",
        f"Kernels: {kernels.status()}",
        f"Data Format: {ROW_FORMAT}",
    ]
    click.echo("\n".join(lines))
