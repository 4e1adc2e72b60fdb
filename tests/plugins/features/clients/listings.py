"""The requests and responses of the list of connections."""

import msgspec
from google.protobuf.wrappers_pb2 import BytesValue

from revstore.activity.reports import MemberConnections


def body(**fields):
    return BytesValue(value=msgspec.json.encode(fields))


def rows(response):
    data = BytesValue.FromString(response).value
    report = msgspec.json.decode(data, type=MemberConnections)
    return [
        (r.address, r.user, r.watchers, r.leases, r.rate) for r in report.connections
    ]
