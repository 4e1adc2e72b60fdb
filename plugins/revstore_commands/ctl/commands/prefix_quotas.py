"""The part of ``revstore ctl limit`` that is about prefixes."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from revstore.activity.reports import BYTES, KEYS, QuotaReport, QuotasByPrefix
from revstore.cli import output
from revstore.interfaces.plugin_tools import escape, format_decimal_size
from revstore_commands.ctl.commands.session import Session
from revstore_commands.ctl.queries.quotas import ask_about_quotas

HEADER = ("PREFIX", "BYTES", "KEYS")
USAGE_HEADER = ("USED BYTES", "USED KEYS")


async def confirm_quotas(session: Session) -> QuotaReport | None:
    """Warn of each member that may not enforce them, and return the fullest report."""
    reports, states = await ask_about_quotas(session.client)
    for state in states:
        if state.error:
            output.warn(f"{state.name} has not confirmed the quotas: {state.error}")
    return max(reports, key=lambda report: len(report.prefixes), default=None)


def warn_of_history(report: QuotaReport | None) -> None:
    if report is not None and not report.compacts_when_full:
        output.warn(
            "history does not count against a quota, so overwrites can still fill the "
            "store; to prevent that, start every member with --when-full compact"
        )


def describe_quotas(
    quotas: QuotasByPrefix, report: QuotaReport | None = None
) -> tuple[list[dict[str, Any]], Iterable[str]]:
    """Return the quotas for JSON, and as a table. A report adds what is in use."""
    documents = []
    rows: list[Sequence[object]] = []
    used = {usage.prefix: usage for usage in report.prefixes} if report else {}
    for prefix, amounts in quotas.items():
        document = {"prefix": escape(prefix)} | _amounts(amounts)
        row = [escape(prefix), _size(amounts.get(BYTES)), amounts.get(KEYS, "-")]
        if report is not None:
            usage = used.get(prefix)
            document["used_bytes"] = usage and usage.size_bytes
            document["used_keys"] = usage and usage.keys
            row += [_size(usage.size_bytes), usage.keys] if usage else ["counting"] * 2
        documents.append(document)
        rows.append(row)
    return documents, output.table(HEADER + USAGE_HEADER if report else HEADER, rows)


def _amounts(amounts: Mapping[str, int]) -> dict[str, Any]:
    return {kind: amounts.get(kind) for kind in (BYTES, KEYS)}


def _size(size_bytes: int | None) -> str:
    return "-" if size_bytes is None else format_decimal_size(size_bytes)
