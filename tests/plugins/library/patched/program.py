"""Uses every kind of store under a patch. Arguments: the patch, its moment, a URL."""

import faulthandler
import gc
import os
import subprocess
import sys

PATCH, MOMENT, URL, CA_FILE = sys.argv[1:]
OWNER = """
import revstore, sys
with revstore.open("attached", shared=True):
    print(flush=True)
    sys.stdin.read(1)
"""


def patch_at(moment):
    if moment == MOMENT and PATCH == "gevent":
        from gevent import monkey

        monkey.patch_all()
    elif moment == MOMENT:
        import freezegun

        # By default, it spares whatever runs close to the start of a thread.
        freezegun.configure(default_ignore_list=[])
        freezegun.freeze_time("2001-01-01").start()


def check_calls(store):
    with store.watch("key") as watcher, store.lease(60, keep=True) as lease:
        assert watcher.next_event(0.02) is None
        assert lease.wait_lost(0.02) == ""
        revision = store.put("key", "value", lease=lease).revision
        assert watcher.next_event().revision == revision
        store.sync()
        assert store.get("key").value == b"value"
    assert store.backup("backup.db")
    os.remove("backup.db")
    if PATCH == "gevent":
        check_greenlets(store)


def check_greenlets(store):
    import gevent

    with store.watch("green") as watcher:
        with gevent.Timeout(0.02, False):
            watcher.next_event()
        # They start only once this greenlet waits.
        writers = [gevent.spawn(store.put, "green", "") for _ in range(20)]
        seen = [watcher.next_event().revision for _ in writers]
    assert seen == sorted(writer.get().revision for writer in writers)
    check_recipes(store)


def check_recipes(store):
    """Greenlets that share an election and a queue take turns."""
    import gevent

    from revstore.recipes import Election, Queue

    election, queue = Election(store, "election"), Queue(store, "jobs")

    def work():
        with queue.take() as job:
            election.campaign(job.value)
            assert election.leader().value == job.value
            election.release()
        return job.value

    workers = [gevent.spawn(work) for _ in range(2)]
    queue.put("a")
    queue.put("b")
    assert {worker.get() for worker in workers} == {b"a", b"b"}


def check_leases(stores):
    """A kept lease outlives a longer one that is not kept."""
    waits = []
    for number, store in enumerate(stores):
        kept = store.lease(3, keep=True)
        store.put(f"expiring/{number}", "", lease=store.lease(4))
        waits.append((kept, store.watch(f"expiring/{number}")))
    for kept, watcher in waits:
        with kept, watcher:
            assert watcher.next_event()
            assert kept.keep_alive()
            assert not kept.lost


def count_files():
    """RocksDB's tables are left out, because its background merges change their number."""
    gc.collect()
    paths = [os.path.realpath(f"/dev/fd/{name}") for name in os.listdir("/dev/fd")]
    return sum(not path.endswith(".sst") for path in paths)


def wait_for_files(store, count):
    """Descriptors are closed in the background."""
    with store.watch("quiet") as watcher:
        while count_files() > count:
            watcher.next_event(0.2)


def main():
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    owner = subprocess.Popen([sys.executable, "-c", OWNER], bufsize=0, **pipes)
    owner.stdout.readline()
    patch_at("start")
    import revstore

    tls = revstore.client.ChannelTls(CA_FILE)
    archive = f"file://{os.getcwd()}/archive"

    def open_all():
        return [
            revstore.open("attached", shared=True),
            revstore.open("owned", shared=True),
            revstore.open("lmdb", archive=archive),
            revstore.open("rocksdb", backend="rocksdb"),
            revstore.connect(URL, tls=tls),
        ]

    def reopen_all():
        while stores:
            stores.pop().close()
        stores.extend(open_all())

    stores = open_all()
    for store in stores:
        store.get("key")
    patch_at("opened")
    for store in stores:
        check_calls(store)
    check_leases(stores)
    owner.stdin.write(b".")
    while not stores[0].is_owner:
        stores[0].put("takeover", "")
    check_calls(stores[0])
    reopen_all()
    files = count_files()
    reopen_all()
    for _ in range(20):
        stores[0].run(lambda _: os.close(os.open(".", os.O_RDONLY)))
    wait_for_files(stores[0], files)
    for store in stores:
        check_calls(store)
    owner.wait()
    sys.stdout.write("done")  # The exit handler closes the stores.


if __name__ == "__main__":
    faulthandler.dump_traceback_later(240, exit=True)
    main()
