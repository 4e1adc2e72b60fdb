"""The tags of the protobuf fields that several kernels use; see ``tags``.

A tag is the field's number times 8, plus 2 if the field has a length.
"""

cdef enum:  # mvccpb.KeyValue
    KV_KEY = 0x0A
    KV_CREATE = 0x10
    KV_MOD = 0x18
    KV_VERSION = 0x20
    KV_VALUE = 0x2A
    KV_LEASE = 0x30

cdef enum:  # Every response, and its ResponseHeader.
    RESPONSE_HEADER = 0x0A
    HEADER_REVISION = 0x18

cdef enum:  # RequestOp and ResponseOp
    OP_RANGE = 0x0A
    OP_PUT = 0x12
    OP_DELETE = 0x1A
    OP_TXN = 0x22

cdef enum:  # raftpb.Entry
    ENTRY_TYPE = 0x08
    ENTRY_TERM = 0x10
    ENTRY_INDEX = 0x18
    ENTRY_DATA = 0x22
