"""Serves the report on the quotas for prefixes. It needs the root role."""

from __future__ import annotations

from functools import partial

import msgspec
from google.protobuf.wrappers_pb2 import BytesValue

from revstore.errors import ApiError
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


def serve(replica: Replica, call: Call) -> None:
    try:
        replica.auth.check_admin(replica.authenticate(call.metadata()))
    except ApiError as error:
        replica.events.call_failed.notify(QUOTAS_PATH, call, error)
        call.fail(error)
        return

    def reply(_: None) -> None:
        body = BytesValue(value=msgspec.json.encode(_make_report(replica)))
        call.reply(body.SerializeToString())

    # The meter gets the events of the latest entries only after their responses.
    done = on_success(call, reply)
    replica.read(lambda error: replica.schedule(partial(done, error)))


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
