"""A real member on a virtual clock, with its service table."""

import msgspec
from google.protobuf.wrappers_pb2 import BytesValue

from revstore.activity.reports import POLL_PATH, MemberReport, Poll
from revstore_features.activity.monitor import Activity
from revstore_member.api.inprocess import DirectCall, invoke, open_stream
from revstore_member.api.service import build_table
from revstore_member.replica.settings import PluginChoice
from revstore_sim.batches import DirectBatch
from tests.support.members.virtual_cluster import UNSYNCED_LOG
from tests.support.members.virtual_shell import VirtualShell

ADDRESS = "10.0.0.1:1000"


class ObservedMember(VirtualShell):
    """Makes calls that take a chosen amount of virtual time."""

    def start(self, **settings):
        log = PluginChoice("segment", UNSYNCED_LOG)
        self.serve(wal=log, bcrypt_cost=4, **{"slow_request_s": 0.3} | settings)
        self.activity = Activity(self.replica)
        self.replica.attach(self.activity)
        self.table = build_table(self.replica)
        return self

    def begin(self, path, request, address=ADDRESS, token=None):
        data = request if isinstance(request, bytes) else request.SerializeToString()
        metadata = {"token": token} if token else {}
        return invoke(
            self.table, f"/etcdserverpb.{path}", data, metadata, None, address
        )

    def call(self, path, request, seconds=0.0, **options):
        """Make a call. If it has to wait at all, it waits for ``seconds``."""
        call = self.begin(path, request, **options)
        if call.outcome is None:
            self.clock.time += seconds
            while call.outcome is None:
                self.settle()
        return call.outcome

    def batch(self, path, requests, address=ADDRESS):
        calls = [DirectCall({}, address=address) for _ in requests]
        messages = [request.SerializeToString() for request in requests]
        method = self.table[f"/etcdserverpb.{path}"]
        DirectBatch(calls).serve(method, messages, try_batch=True)
        return calls

    def stream(self, path, request, address=ADDRESS, capacity=64):
        stream = open_stream(self.table, f"/etcdserverpb.{path}", {}, capacity, address)
        stream.push(request.SerializeToString())
        return stream

    def delay_reads(self, seconds):
        """Make every read barrier take this long."""

        def read(done):
            self.clock.time += seconds
            done(None)

        self.replica.read = read

    def pass_time(self, seconds):
        self.clock.time += seconds
        self.run_due()

    def poll(self, viewer="v", token=None, **options):
        body = msgspec.json.encode(Poll(viewer=viewer, **{"interval_s": 2} | options))
        metadata = {"token": token} if token else {}
        message = BytesValue(value=body).SerializeToString()
        response = invoke(self.table, POLL_PATH, message, metadata).result()
        return msgspec.json.decode(
            BytesValue.FromString(response).value, type=MemberReport
        )
