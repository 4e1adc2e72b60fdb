"""Asks each member whether it enforces the quotas for prefixes, and what they hold."""

from __future__ import annotations

from contextlib import aclosing

from google.protobuf.wrappers_pb2 import BytesValue

from revstore.activity.reports import QUOTAS_PATH, QuotaReport
from revstore.client import AsyncClient
from revstore.client.raw import Method, RetryPolicy
from revstore_commands.ctl.queries.each_member import EachMember, MemberState, Question

_REPORT = Method(QUOTAS_PATH, BytesValue, RetryPolicy.REPEATABLE)
_QUESTION = Question(_REPORT, lambda _: {}, QuotaReport, timeout_s=10.0)
_UNSUPPORTED = (
    "does not enforce quotas: it is etcd, a proxy or an older revstore; "
    "upgrade it, or keep the clients of these prefixes away from it"
)


async def ask_about_quotas(
    client: AsyncClient,
) -> tuple[list[QuotaReport], list[MemberState]]:
    """Return the reports, and the members. One with an error may enforce no quota."""
    members = EachMember[QuotaReport](client, cluster=True, unsupported=_UNSUPPORTED)
    async with aclosing(members):
        await members.ask(_QUESTION)
        reports, states = members.outcomes()
        return list(reports.values()), states
