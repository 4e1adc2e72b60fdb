"""A client that resumes a watch after a response's header revision misses nothing.

etcd's own proxy and npm's etcd3 resume that way.
"""

import asyncio
import json
import socket
from contextlib import ExitStack, aclosing
from http.client import HTTPConnection
from random import Random

import pytest
from google.protobuf import json_format

from revstore.proto import rpc_pb2 as rpc
from revstore_grpc.client import GrpcChannel
from revstore_tcp.client import TcpChannel
from tests.support.etcd import free_ports, needs_tools, tool
from tests.support.process import LoggingProcess
from tests.support.server import start_server

pytestmark = pytest.mark.slow

TIMEOUT_S = 60
WRITES = 60
REQUEST_BYTES = 300_000
"""With this limit, responses are split into fragments at about 800 KB."""


async def over_channel(url, request):
    channel = TcpChannel(url) if url.startswith("tcp") else GrpcChannel(url)
    try:
        stream = await channel.bidi_stream("/etcdserverpb.Watch/Watch")
        await stream.send(request.SerializeToString())
        while True:
            yield rpc.WatchResponse.FromString(await stream.receive())
    finally:
        await channel.close()


async def over_gateway(url, request):
    connection = HTTPConnection(url.partition("://")[2], timeout=TIMEOUT_S)
    connection.request("POST", "/v3/watch", json_format.MessageToJson(request))
    with connection.sock as sock, connection.getresponse() as response:
        try:
            while True:
                line = await asyncio.to_thread(response.readline)
                result = json.loads(line)["result"]
                yield json_format.ParseDict(result, rpc.WatchResponse())
        finally:
            sock.shutdown(socket.SHUT_RDWR)


@pytest.fixture(
    params=[
        "grpc",
        "grpcio",
        "tcp",
        "gateway",
        pytest.param("proxy", marks=needs_tools),
    ]
)
def route(request, tmp_path):
    """Return the server's URL, and a function that yields a watch's responses."""
    name = request.param
    flags = {"max_request_bytes": REQUEST_BYTES}
    if name == "grpcio":
        flags["transport"] = name
    elif name == "tcp":
        flags["listen_client_urls"] = "http://127.0.0.1:0,tcp://127.0.0.1:0"
    with ExitStack() as stack:
        server = stack.enter_context(start_server("lmdb", tmp_path / "data", **flags))
        urls = {url.partition(":")[0]: url for url in server.ready["addresses"]}
        url = urls["tcp" if name == "tcp" else "http"]
        if name == "proxy":
            url = start_proxy(stack, url, tmp_path)
        watch = over_gateway if name == "gateway" else over_channel
        yield urls["http"], lambda create: watch(url, create)


def start_proxy(stack, url, folder):
    address = f"127.0.0.1:{free_ports(1)[0]}"
    command = [tool("etcd"), "grpc-proxy", "start", f"--endpoints={url}"]
    command += [f"--listen-addr={address}", f"--advertise-client-url={address}"]
    command += [f"--data-dir={folder / 'proxy'}"]
    proxy = stack.enter_context(LoggingProcess(command, folder / "proxy.log", None))
    proxy.spawn()
    proxy.wait_for_log(lambda text: "started gRPC proxy" in text or None, TIMEOUT_S)
    return f"http://{address}"


def make_writes(random, prefix):
    """Return transactions on the watched prefix and beside it, of all sizes."""
    writes = []
    for _ in range(WRITES):
        txn = rpc.TxnRequest()
        folder = random.choice((prefix, prefix, b"other/"))
        size = random.choice((10, 10, 90_000))
        for name in random.sample(range(16), random.randint(1, 3)):
            put = rpc.PutRequest(key=b"%s%d" % (folder, name), value=bytes(size))
            txn.success.add(request_put=put)
        writes.append(txn)
    return writes


async def write(channel, txn, prefix):
    """Return the revision and key of each watched event that a transaction causes."""
    data = await channel.unary("/etcdserverpb.KV/Txn", txn.SerializeToString())
    response = rpc.TxnResponse.FromString(data)
    keys = [op.request_put.key for op in txn.success]
    for op in response.responses:
        keys += [pair.key for pair in op.response_delete_range.prev_kvs]
    return [(response.header.revision, key) for key in keys if key.startswith(prefix)]


async def follow(watch, create, random, last_key):
    """Collect events up to that of ``last_key``, with a disconnect now and then."""
    events = []
    while True:
        request = rpc.WatchRequest(create_request=create)
        async with aclosing(watch(request)) as responses:
            async for response in responses:
                assert not response.canceled, response
                events += [(e.kv.mod_revision, e.kv.key) for e in response.events]
                if not response.events or response.fragment:
                    continue
                if events[-1][1] == last_key:
                    return events
                create.start_revision = response.header.revision + 1
                if random.random() < 0.5:
                    break


async def check_resuming(url, watch, seed):
    random = Random(seed)
    prefix = b"seed%d/" % seed
    end = prefix[:-1] + b"0"
    past = make_writes(random, prefix)
    for number in range(10):
        put = rpc.PutRequest(key=b"%sbig%d" % (prefix, number), value=bytes(90_000))
        past.append(rpc.TxnRequest(success=[rpc.RequestOp(request_put=put)]))
    # With the previous values, this one revision is large enough for fragments.
    deletion = rpc.DeleteRangeRequest(key=prefix + b"big", range_end=end, prev_kv=True)
    past.append(rpc.TxnRequest(success=[rpc.RequestOp(request_delete_range=deletion)]))
    last = rpc.PutRequest(key=prefix + b"last")
    channel = GrpcChannel(url)
    try:
        written = [await write(channel, txn, prefix) for txn in past]
        start = min(events[0][0] for events in written if events)
        create = rpc.WatchCreateRequest(
            key=prefix, range_end=end, start_revision=start, prev_kv=True, fragment=True
        )
        watching = asyncio.create_task(follow(watch, create, Random(seed), last.key))
        txns = make_writes(random, prefix)
        for first in range(0, len(txns), 10):
            at_once = [write(channel, txn, prefix) for txn in txns[first : first + 10]]
            written += await asyncio.gather(*at_once)
        txn = rpc.TxnRequest(success=[rpc.RequestOp(request_put=last)])
        written.append(await write(channel, txn, prefix))
        async with asyncio.timeout(TIMEOUT_S):
            received = await watching
    finally:
        await channel.close()
    expected = [event for events in sorted(written) for event in events]
    assert received == expected, f"seed {seed}"


async def test_resuming_from_the_header_misses_nothing(route, long_run):
    """The backlog needs many responses, and concurrent writes follow it."""
    for seed in range(30 if long_run else 2):
        await check_resuming(*route, seed)
