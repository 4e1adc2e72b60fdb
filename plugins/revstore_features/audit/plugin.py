"""The audit log's flags. The rest of the package is loaded only if it is turned on."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

from revstore.errors import ConfigError
from revstore_member.server.config.formats import Format
from revstore_member.server.config.setting import LOGS, Protection
from revstore_member.server.hookspecs import FeatureSettings, Setup, hookimpl

if TYPE_CHECKING:
    from revstore_member.replica.components import Component
    from revstore_member.replica.replica import Replica
    from revstore_member.server.asyncio_shell import AsyncNode
    from revstore_member.server.config.builder import ConfigBuilder
    from revstore_member.server.metric_families import Family

PATH = "audit-log"
ROTATION = "audit-log-rotation-config-json"


@hookimpl
def add_settings() -> FeatureSettings:
    path = LOGS.setting(
        "",
        "File, stdout or stderr for a log of who changed which key; none by default.",
        Format.OUTPUT,
        protection=Protection.RESTRICTION,
        applies_beside_file=True,
    )
    rotation = LOGS.setting(
        '{"maxsize":100,"maxbackups":10}',
        "Rotation of the audit log, with the keys of log-rotation-config-json.",
        applies_beside_file=True,
    )
    return FeatureSettings({PATH: path, ROTATION: rotation}, _check)


def _check(config: ConfigBuilder) -> None:
    if not config[PATH]:
        return
    from revstore.common.log_rotation import parse_rotation, unknown_settings

    try:
        parse_rotation(config[ROTATION])
    except ConfigError as exc:
        config.reject(ROTATION, f"is invalid: {exc.__cause__}")
    else:
        for key in unknown_settings(config[ROTATION]):
            config.reject(ROTATION, f"has the unknown key {key!r}")


@hookimpl
def attach_member(replica: Replica, setup: Setup) -> Sequence[Component]:
    path = setup.flags.get(PATH)
    if not path:
        return []
    from revstore.common.log_rotation import parse_rotation
    from revstore_features.audit.auditor import Auditor
    from revstore_features.audit.outputs import open_output
    from revstore_features.audit.writer import AuditWriter

    try:
        output = open_output(path, parse_rotation(setup.flags[ROTATION]))
    except OSError as exc:
        raise ConfigError(f"{PATH}: cannot open {path}: {exc.strerror}") from exc
    auditor = Auditor(replica, AuditWriter(output))
    # That runs off the loop, after the last response and before the store is closed.
    replica.listeners.on_close.append(auditor.close)
    return [auditor]


@hookimpl
def collect_metrics(node: AsyncNode) -> Iterator[Family]:
    from revstore_features.audit.auditor import Auditor
    from revstore_member.server.metric_families import counter

    with suppress(LookupError):
        writer = node.replica.components.find(Auditor).writer
        yield counter("revstore_audit_lines_total", "Lines written.", writer.written)
        yield counter("revstore_audit_dropped_total", "Records lost.", writer.dropped)
