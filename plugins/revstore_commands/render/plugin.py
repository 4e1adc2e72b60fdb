"""The renderers for gzip, Kubernetes objects and JSON."""

from __future__ import annotations

from collections.abc import Callable

from revstore.hookspecs import RendererPlugin, hookimpl

_JSON = (b"{", b"[", b" ", b"\t", b"\r", b"\n")


@hookimpl
def revstore_register_renderer(register: Callable[[RendererPlugin], None]) -> None:
    register(
        RendererPlugin(
            name="gzip",
            target="revstore_commands.render.gzipped:render",
            prefixes=(b"\x1f\x8b\x08",),
        )
    )
    register(
        RendererPlugin(
            name="kubernetes",
            target="revstore_commands.render.kubernetes.renderer:render",
            prefixes=(b"k8s\0", b"k8s:enc:", b"\xd9\xd9\xf7", *_JSON),
            secret_markers=(b"Secret", b"/secrets/"),
            check="revstore_commands.render.kubernetes.checks:check",
            check_markers=(b"k8s\0", b"k8s:enc:", b"apiVersion", b"/registry/"),
        )
    )
    register(
        RendererPlugin(
            name="json",
            target="revstore_commands.render.indented:render",
            prefixes=_JSON,
        )
    )
