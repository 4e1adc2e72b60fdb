"""Serves the report on the quotas for prefixes. It needs the root role."""

from __future__ import annotations

from functools import partial

import msgspec
from google.protobuf.wrappers_pb2 import BytesValue

from revstore.errors import NO_LEADER, ApiError
from revstore.interfaces.transport import Call
from revstore_member.api.messages import on_success
from revstore_member.replica.policies.quota_report import (
    QUOTAS_PATH,
    PrefixUsage,
    QuotaReport,
    ReportedMember,
)
from revstore_member.replica.replica import Replica
from revstore_member.replica.serving.request_text import show_name
from revstore_member.state.requests import parse


def serve(replica: Replica, call: Call, message: bytes) -> None:
    try:
        parse(BytesValue.FromString, message)
        replica.auth.check_admin(replica.authenticate(call.metadata()))
    except ApiError as error:
        replica.events.call_failed.notify(QUOTAS_PATH, call, error)
        call.fail(error)
        return

    def reply(_: None) -> None:
        body = BytesValue(value=msgspec.json.encode(_make_report(replica)))
        call.reply(body.SerializeToString())

    def on_read(error: ApiError | None) -> None:
        # Without a leader, the member still enforces the quotas on what it has applied.
        failure = None if error == NO_LEADER else error
        # The meter gets the events of the latest entries only after their responses.
        replica.schedule(partial(on_success(call, reply), failure))

    replica.read(on_read)


def _make_report(replica: Replica) -> QuotaReport:
    totals = replica.policies.meter.totals if replica.policies else {}
    return QuotaReport(
        member_id=f"{replica.member_id:x}",
        members=[
            ReportedMember(f"{each.ID:x}", show_name(each.name), tuple(each.clientURLs))
            for each in replica.members()
        ],
        prefixes=[PrefixUsage(p, size.keys, size.bytes) for p, size in totals.items()],
        compacts_when_full=replica.consent.is_unanimous(),
    )
