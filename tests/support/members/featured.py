"""A real member on a virtual clock, with users and with a feature's components."""

from revstore.errors import ApiError
from revstore.proto import rpc_pb2
from revstore.proto.auth_pb2 import Permission
from revstore_member.api.inprocess import DirectCall, invoke, open_stream
from revstore_member.api.service import build_table
from revstore_member.replica.settings import PluginChoice
from revstore_sim.batches import DirectBatch
from tests.support.members.virtual_cluster import UNSYNCED_LOG
from tests.support.members.virtual_shell import VirtualShell

ADDRESS = "10.0.0.1:1000"


def full_path(path):
    return path if path.startswith("/") else f"/etcdserverpb.{path}"


class FeaturedMember(VirtualShell):
    """Calls are made as ``root`` unless they are given other metadata."""

    def start(self, attach, **settings):
        """``attach`` returns the components for a replica."""
        self.serve(wal=PluginChoice("segment", UNSYNCED_LOG), bcrypt_cost=4, **settings)
        for component in attach(self.replica):
            self.replica.attach(component)
        self.table = build_table(self.replica)
        self.root = {}
        return self

    def enable_auth(self, *users):
        """Add root, and users who may read and write everything."""
        everything = Permission(permType="READWRITE", key=b"\0", range_end=b"\0")
        self.ok("Auth/RoleAdd", rpc_pb2.AuthRoleAddRequest(name="all"))
        grant = rpc_pb2.AuthRoleGrantPermissionRequest(name="all", perm=everything)
        self.ok("Auth/RoleGrantPermission", grant)
        for name in ("root", *users):
            self.ok("Auth/UserAdd", rpc_pb2.AuthUserAddRequest(name=name, password="p"))
            role = "root" if name == "root" else "all"
            request = rpc_pb2.AuthUserGrantRoleRequest(user=name, role=role)
            self.ok("Auth/UserGrantRole", request)
        self.ok("Auth/AuthEnable", rpc_pb2.AuthEnableRequest())
        self.root = self.login("root")

    def login(self, name):
        """Return the metadata of a new login."""
        request = rpc_pb2.AuthenticateRequest(name=name, password="p")
        response = self.ok("Auth/Authenticate", request, {})
        return {"token": rpc_pb2.AuthenticateResponse.FromString(response).token}

    def begin(self, path, request, metadata=None, address=ADDRESS):
        metadata = self.root if metadata is None else metadata
        message = request.SerializeToString()
        return invoke(self.table, full_path(path), message, metadata, None, address)

    def ok(self, path, request, metadata=None, address=ADDRESS):
        """Return the response to a call that succeeds without any time passing."""
        call = self.begin(path, request, metadata, address)
        self.settle()
        self.settle()
        assert call.outcome is not None
        assert not isinstance(call.outcome, ApiError), call.outcome
        return call.outcome

    def batch(self, path, requests, metadata=None, address=ADDRESS):
        metadata = self.root if metadata is None else metadata
        calls = [DirectCall(metadata, address=address) for _ in requests]
        messages = [request.SerializeToString() for request in requests]
        DirectBatch(calls).serve(self.table[full_path(path)], messages, try_batch=True)
        self.settle()
        return calls

    def stream(self, path, *requests, metadata=None, address=ADDRESS):
        metadata = self.root if metadata is None else metadata
        stream = open_stream(self.table, full_path(path), metadata, 10_000, address)
        for request in requests:
            stream.push(request.SerializeToString())
        return stream
