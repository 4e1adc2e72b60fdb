"""``revstore serve`` with timing: the server that ``budget`` measures.

``python -m revstore_bench.budget_server coarse|fine FLAGS...``

It is the unmodified server with its event loop, garbage collector and threads, except
that some functions are timed and an additional method returns the times.

- ``coarse`` measures the processor time of everything that the event loop calls. There
  are few such calls per request, so the overhead is negligible.
- ``fine`` measures each stage of each request by wall-clock time. The overhead is
  large, so only the ratio of the stages is used.
"""

from __future__ import annotations

import resource
import sys
import threading
import time
from pathlib import Path
from typing import Any

import msgspec

from revstore.api import kv
from revstore.api import service as api_service
from revstore.api.gate import guard
from revstore.cli.main import main as revstore
from revstore.interfaces.transport import Call, Method, MethodKind
from revstore.replica.applier import Applier
from revstore.replica.batching import Pump
from revstore.replica.headers import Headers
from revstore.replica.proposals import Proposals
from revstore.replica.replica import Replica
from revstore.server import server as node_server
from revstore.server.asyncio_shell import AsyncNode
from revstore_bench.meter import Meter
from revstore_grpc.link import Link
from revstore_grpc.server import ServerLink
from revstore_http2.responses import Responder
from revstore_http2.server import ServerConnection

PATH = "/revstore.bench.Budget/Take"
HANDLERS = "handlers"

FRAMES_IN = "frames and headers, in"
CALL = "call objects"
VALIDATE = "validate"
PARSE = "parse"
QUEUE = "queue"
AGREE = "consensus"
LOG = "WAL: encode and queue"
APPLY = "apply or look up"
ENCODE = "encode the response"
FRAMES_OUT = "frames, out"
WRITE = "write"
STAGES = (
    *(FRAMES_IN, CALL, PARSE, VALIDATE, QUEUE, AGREE),
    *(LOG, APPLY, ENCODE, FRAMES_OUT, WRITE),
)
"""In the order in which a request passes through them."""


class StageTimes(msgspec.Struct, frozen=True):
    """Times since the previous call of the method."""

    sections_us: dict[str, float]
    loop_us: float
    """Processor time of the event loop's thread."""
    loop_system_us: float
    """The part of it spent in the kernel."""
    log_us: float
    """Processor time of the WAL's threads."""
    flush_us: float
    """Processor time of the flush threads and of the storage engine's threads."""


class TimesMethod:
    """The additional method, which returns the times."""

    def __init__(self, meter: Meter) -> None:
        self._meter = meter
        self._before = threads_now()

    def take(self, call: Call, message: bytes) -> None:
        now, previous = threads_now(), self._before
        self._before = now
        sections = {k: v / 1000 for k, v in self._meter.take().items()}
        elapsed = {name: now[name] - previous[name] for name in now}
        times = StageTimes(
            sections,
            elapsed["loop"],
            elapsed["system"],
            elapsed["log"],
            max(0.0, elapsed["all"] - elapsed["loop"] - elapsed["log"]),
        )
        call.reply(msgspec.json.encode(times))


def threads_now() -> dict[str, float]:
    """Return the processor time of each group of threads so far, in microseconds.

    Must be called on the event loop.
    """
    usage = resource.getrusage(resource.RUSAGE_THREAD)
    whole = resource.getrusage(resource.RUSAGE_SELF)
    log = sum(
        thread_us(thread.native_id)
        for thread in threading.enumerate()
        if thread.name.startswith("wal-") and thread.native_id is not None
    )
    return {
        "loop": (usage.ru_utime + usage.ru_stime) * 1e6,
        "system": usage.ru_stime * 1e6,
        "all": (whole.ru_utime + whole.ru_stime) * 1e6,
        "log": log,
    }


def thread_us(native_id: int) -> float:
    """Return the processor time of a thread of this process, in microseconds."""
    text = Path(f"/proc/self/task/{native_id}/schedstat").read_text()
    return int(text.split()[0]) / 1000


def patch_coarse(meter: Meter) -> None:
    """Time the event loop's callbacks."""
    meter.patch(HANDLERS, ServerLink, "data_received")
    # A write wakes up the client, which may take over the core. Only processor time
    # excludes that.
    meter.patch(WRITE, Link, "flush")
    patch_callbacks(meter, HANDLERS)


def patch_callbacks(meter: Meter, section: str) -> None:
    """Time what the replica schedules on the event loop."""
    meter.patch(section, AsyncNode, "_awake", "_tick")
    meter.patch(section, Pump, "_requested", "_look", "_turn")
    meter.patch(section, Replica, "settle")


def patch_fine(meter: Meter, replica: Replica) -> None:
    meter.patch(FRAMES_IN, ServerConnection, "receive")
    meter.patch(CALL, ServerLink, "data_received")
    meter.patch(VALIDATE, kv.KvService, "put", "range")
    meter.patch(VALIDATE, kv, "check_put_request", "check_range_request")
    meter.patch(PARSE, kv, "_parse_put", "_parse_range")
    meter.patch(QUEUE, replica, "propose", "read")
    patch_callbacks(meter, AGREE)
    consensus: Any = type(replica.consensus)
    meter.patch(AGREE, consensus, "propose", "ready", "persisted", "read_index_now")
    meter.patch(AGREE, Proposals, "add")
    meter.patch(LOG, type(replica.wal), "append")
    meter.patch(APPLY, Applier, "_apply", "_apply_puts")
    meter.patch(APPLY, kv.KvService, "_read_range")
    meter.patch(ENCODE, kv.KvService, "_answer")
    meter.patch(ENCODE, kv, "reply_with")
    meter.patch(ENCODE, Headers, "with_revision")
    meter.patch(FRAMES_OUT, Responder, "reply")
    meter.patch(WRITE, Link, "flush")


def main() -> int:
    kind, flags = sys.argv[1], sys.argv[2:]
    meter = Meter(time.thread_time_ns if kind == "coarse" else time.perf_counter_ns)

    def build_table(replica: Any, **options: Any) -> api_service.Services:
        if kind == "coarse":
            patch_coarse(meter)
        else:
            patch_fine(meter, replica)
        times_method = TimesMethod(meter)
        method = Method(path=PATH, kind=MethodKind.UNARY, unary=times_method.take)
        return api_service.build_table(replica, [method], **options)

    def guard_timed(method: Method, *rest: Any) -> Method:
        guarded = guard(method, *rest)
        if kind == "coarse" or guarded.unary is None or guarded.path == PATH:
            return guarded
        unary = meter.timed(VALIDATE, guarded.unary)
        return Method(
            path=guarded.path, kind=guarded.kind, unary=unary, stream=guarded.stream
        )

    # The server looks up both by these names.
    vars(node_server)["build_table"] = build_table
    vars(api_service)["guard"] = guard_timed
    sys.argv = ["revstore", "serve", *flags]
    return int(revstore() or 0)


if __name__ == "__main__":
    sys.exit(main())
