"""A process of ``test_faults``: makes random calls, watches and holds a lease.

It records each call before and after, so the record survives a kill.
"""

import os
import pickle
import signal
import time
from random import Random
from threading import Thread

import revstore
from revstore import errors
from revstore.proto import rpc_pb2
from revstore_library.store import methods
from revstore_library.store.calls import Call
from revstore_sim.requests import Requests

METHODS = {
    "Range": methods.RANGE,
    "Put": methods.PUT,
    "DeleteRange": methods.DELETE,
    "Txn": methods.TXN,
}
END_KEY = b"k/end"
PAUSE_S = 0.03
LEASE_TTL_S = 10


def run(root, name, seed, shared):
    """Work until SIGTERM, or until the watch has seen ``END_KEY``."""
    file = os.open(root / f"{name}.record", os.O_WRONLY | os.O_CREAT | os.O_APPEND)
    signals = []
    signal.signal(signal.SIGTERM, lambda number, _: signals.append(number))

    def record(*item):
        os.write(file, pickle.dumps(item))

    random = Random(f"{seed}/{name}")
    requests = Requests(name, random, 8, 4, time.monotonic)
    with revstore.open(root / "data", shared=shared, call_timeout_s=120) as store:
        lease = store.lease(LEASE_TTL_S, keep=True)
        with store.watch(prefix="k/") as watcher:
            record("start", watcher.revision)
            watching = Thread(target=watch, args=[watcher, record])
            watching.start()
            while watching.is_alive() and not signals:
                call(store, requests, record)
                watching.join(random.expovariate(1 / PAUSE_S))
        watching.join()
        assert lease.keep_alive()
        assert not lease.lost


def watch(watcher, record):
    try:
        for event in watcher:
            record("event", (event.revision, event.key, event.value))
            if event.key == END_KEY:
                return
    except errors.RevstoreError as error:
        record("error", repr(error))


def call(store, requests, record):
    name, data, operation = requests.choose()
    request = getattr(rpc_pb2, f"{name}Request").FromString(data)
    record("call", operation)
    try:
        response = store._connection.call(Call(METHODS[name], request, lambda r: r))
    except revstore.OutcomeUnknown:
        record("unknown", (operation.begin, time.monotonic()))
    else:
        body = response.SerializeToString()
        record("call", requests.finish(operation, name, body, ""))
