"""MinIO behind a link that is slow, fails, lies or has a private CA."""

import re
import secrets
import time
from contextlib import ExitStack
from itertools import count
from math import inf
from random import Random
from threading import Event

import pytest

import revstore
from revstore.errors import ConfigError, StorageError
from revstore_archive import bases, catalog, cloud, retry, worker
from revstore_archive.archiver import Archiver
from revstore_archive.buckets import TransientError
from revstore_archive.downloads import Downloads
from revstore_archive.options import open_archive
from revstore_archive.plugin import initial_history
from revstore_archive.segments import SegmentUploader
from tests.plugins.archive.link import running_link
from tests.plugins.archive.support import (
    SECRET_KEY,
    follower_listings_max,
    metric,
    metrics_of,
    s3_url,
    write,
)
from tests.support.cluster import Cluster
from tests.support.etcd import free_ports
from tests.support.process import wait_for
from tests.support.stores.archives import (
    open_store,
    restored_state,
    run,
    spans,
    state_of,
    wait_archived,
)
from tests.support.stores.layers import encrypt
from tests.support.tls.certificates import make_identity

pytestmark = pytest.mark.slow

DATA = Random(1).randbytes(400_000)


@pytest.fixture
def link(minio_port, monkeypatch):
    monkeypatch.setattr(retry, "DELAY_MAX_S", 0.01)
    monkeypatch.setattr(cloud, "RETRIES", 0)
    with running_link(minio_port) as link:
        yield link


@pytest.fixture
def url(link):
    return link.url(secrets.token_hex(4))


def patient_bucket(url):
    return open_archive(url, {}, lambda status: None).bucket


def test_slow_transfers_finish(link, url, monkeypatch):
    """Both directions take longer than the timeout, and the link is slower than assumed."""
    monkeypatch.setattr(cloud, "SILENCE_S", 0.25)
    monkeypatch.setattr(cloud, "UPLOAD_BYTES_PER_S", 10**7)
    link.chunk_delay_s, bucket = 0.025, patient_bucket(url)
    bucket.put("object", DATA)
    assert bucket.get("object") == DATA


def test_cut_download_continues(link, url):
    """A link that never carries a whole object still delivers it."""
    bucket = open_archive(url, {}).bucket
    bucket.put("object", DATA)
    link.cut_after = 50_000
    assert bucket.get("object") == DATA


@pytest.mark.parametrize(
    ("status", "body", "may_pass"),
    [
        *((status, b"", True) for status in (408, 409, 429, 499, 500, 502, 503, 504)),
        (400, b"<Error><Code>RequestTimeout</Code></Error>", True),
        *((status, b"\x1b[2J", False) for status in (400, 401, 403, 501)),
    ],
)
def test_which_errors_are_retried(status, body, may_pass, link, url):
    """Every kind of request agrees, and the server's text cannot drive a terminal."""
    link.fault, bucket = (lambda *_: (status, body)), open_archive(url, {}).bucket
    for request in (
        lambda: bucket.get("a"),
        lambda: bucket.put("a", b""),
        lambda: bucket.objects("a"),
        lambda: bucket.delete("a", ["b"]),
    ):
        with pytest.raises(StorageError, match=f"{status}") as error:
            request()
        assert isinstance(error.value, TransientError) == may_pass
        assert f"{error.value}".isprintable()


def test_restore_outlasts_errors_anywhere(link, url, tmp_path, capsys):
    """Two of three requests fail, and the user is told why."""
    write(tmp_path / "data", url, "value")
    requests = count()
    link.fault = lambda *_: (503, b"") if next(requests) % 3 else None
    text = run(capsys, "restore", url, f"--data-dir={tmp_path}/new")
    assert "the server responds 503 Service Unavailable; trying again" in text
    assert "is at revision 2" in text


@pytest.fixture
def closing(monkeypatch):
    """An event that is set once a store waits for its last uploads."""
    is_closing, drain = Event(), Archiver.drain

    def drain_and_tell(self):
        is_done = drain(self)
        is_closing.set()
        return is_done

    monkeypatch.setattr(Archiver, "drain", drain_and_tell)
    return is_closing


def test_close_outlasts_errors_anywhere(link, url, closing, tmp_path, monkeypatch):
    """All the work is left for the close, and each request fails at first."""
    monkeypatch.setattr(worker, "BACKOFF_MAX_S", 0.01)
    monkeypatch.setattr("revstore_archive.archiver.Archiver.ready_timeout_s", 0)
    write(tmp_path / "data", None, "an empty store would wait for the bucket")
    seen = set()

    def fail_once(kind, path):
        closing.wait(60)
        request = kind, re.sub(r"\d{8}T[^/]+|\d{20}-[^/]+", "ID", path)
        is_new = request not in seen
        seen.add(request)
        return (503, b"") if is_new else None

    link.fault = fail_once
    state = write(tmp_path / "data", url, "value")
    link.fault = lambda *_: None
    assert restored_state(url, tmp_path) == state


def test_close_outlasts_a_conflict(url, tmp_path, monkeypatch):
    """After the last segment, the first base finds that the tail must be read again."""
    write(tmp_path / "data", None, "only in the base")
    upload_to, is_drained, conflicts = SegmentUploader.upload_to, Event(), [True]
    drain = worker.Worker.drain

    def drain_and_tell(self):
        if is_done := drain(self):
            is_drained.set()
        return is_done

    def conflict_at_first(segments, *arguments):
        if not conflicts:
            return upload_to(segments, *arguments)
        is_drained.wait(60)
        segments._has_conflict = conflicts.pop()
        return None

    monkeypatch.setattr(worker.Worker, "drain", drain_and_tell)
    monkeypatch.setattr(SegmentUploader, "upload_to", conflict_at_first)
    state = write(tmp_path / "data", url, "value")
    assert restored_state(url, tmp_path) == state


def test_close_ends_the_back_off_of_a_base(link, url, tmp_path, monkeypatch):
    """A base that waits to repeat a part does not sleep through the close."""
    write(tmp_path / "data", None, "only in the base")
    monkeypatch.setattr(retry.random, "uniform", lambda *_: 10**6)
    link.fault = lambda _, path: (
        (503, b"") if "/parts/0" in path and link.count("PUT", "/parts/0") < 2 else None
    )
    with open_store(tmp_path / "data", url) as store:
        wait_for(lambda: link.count("PUT", "/parts/0"), "an attempt", poll_s=0.02)
        state = state_of(store)
    assert restored_state(url, tmp_path) == state


def test_close_outlasts_the_base_of_an_earlier_span(link, url, tmp_path, monkeypatch):
    """An outage has begun a new span, while the old one's first base still backs off."""
    write(tmp_path / "data", None, "only in the base")
    monkeypatch.setattr(retry.random, "uniform", lambda *_: 10**6)
    monkeypatch.setattr("revstore_archive.backlog.BYTES_MAX", 50_000)
    is_down = Event()

    def fail_from_the_first_part(_, path):
        if "/parts/" in path:
            is_down.set()
        return (503, b"") if is_down.is_set() else None

    link.fault = fail_from_the_first_part
    with open_store(tmp_path / "data", url) as store:
        assert is_down.wait(60)
        segments = store.run(lambda replica: replica.listeners.attached[0]._segments)
        old = segments.writer_state
        for number in range(30):
            store.put(f"key {number}", bytes(10_000))
        link.fault = lambda *_: None
        wait_for(
            lambda: segments.writer_state not in (old, None), "a new span", poll_s=0.02
        )
        state = state_of(store)
    monkeypatch.undo()
    assert restored_state(url, tmp_path) == state


def depose_in_an_outage(store, link, monkeypatch):
    """Leave a change that the bucket has refused, and tell the archiver that it follows."""
    wait_for(lambda: metrics_of(store)["restorable_revision"], "proof", poll_s=0.02)
    link.fault = lambda *_: (503, b"")
    store.put("key", "value")
    wait_for(lambda: metrics_of(store)["lag_seconds"], "the put", poll_s=0.02)
    feed = store.run(lambda replica: replica.listeners.attached[0]._feed)
    monkeypatch.setattr(type(feed), "is_leader", lambda _: False)


def test_deposed_leader_stops_trying(link, url, tmp_path, monkeypatch):
    """In a long outage, it leaves the archive to its successor."""
    monkeypatch.setattr("revstore_archive.segments.DEPOSED_RETRY_S", 0.1)
    with open_store(tmp_path / "data", url) as store:
        depose_in_an_outage(store, link, monkeypatch)
        wait_for(lambda: not metrics_of(store)["revision"], "its end", poll_s=0.02)


@pytest.mark.parametrize("failures", [3, inf])
def test_deposed_leader_keeps_trying(
    failures, link, url, tmp_path, monkeypatch, caplog
):
    """It may have no successor, so it uploads its last changes, or says that it has not."""
    timeout, attempts = "300ms" if failures == inf else "60s", count()
    with open_store(tmp_path / "data", url, archive_close_timeout=timeout) as store:
        depose_in_an_outage(store, link, monkeypatch)
        state = state_of(store)
        link.fault = lambda *_: (503, b"") if next(attempts) < failures else None
    monkeypatch.undo()
    assert ("stopped before everything" in caplog.text) == (failures == inf)
    if failures != inf:
        assert restored_state(url, tmp_path) == state


@pytest.mark.parametrize(("status", "timeout"), [(503, "300ms"), (403, "1000h")])
def test_close_gives_up(status, timeout, link, url, tmp_path, caplog):
    """It waits until its timeout, but not for an error that will not pass."""
    write(tmp_path / "data", None, "an empty store would wait for the bucket")
    link.fault = lambda *_: (status, b"")
    with open_store(tmp_path / "data", url, archive_close_timeout=timeout) as store:
        store.put("key", "value")
    assert "stopped before everything was archived" in caplog.text


def test_server_that_never_responded(monkeypatch):
    """A mistyped port is reported without minutes of retries."""
    pytest.importorskip("obstore")
    monkeypatch.setattr(retry, "FIRST_CONTACT_S", 0)
    with pytest.raises(StorageError, match="Connection refused"):
        patient_bucket(s3_url(free_ports(1)[0], "bucket/path")).get("a")


def test_interrupted_restore_keeps_its_downloads(link, url, tmp_path, monkeypatch):
    """The second attempt fetches no part again, unless its copy is torn."""
    monkeypatch.setattr(bases, "PART_BYTES", 1)
    monkeypatch.delenv("TMPDIR", raising=False)
    with revstore.open(tmp_path / "data") as store:
        store.put_many([(f"{n}", DATA[n:]) for n in range(3)])
    state = write(tmp_path / "data", url, "value")
    seen = link.count("GET", "/log/000000000001")
    link.fault = lambda _, path: (
        (403, b"") if link.count("GET", "/log/000000000001") > seen + 1 else None
    )
    with pytest.raises(StorageError, match="keeps the downloads"):
        restored_state(url, tmp_path)
    (kept,) = tmp_path.glob(".revstore-download-*")
    assert kept.stat().st_mode & 0o777 == 0o700
    max(kept.iterdir(), key=lambda path: path.stat().st_size).write_bytes(b"torn")
    link.fault, before = (lambda *_: None), link.count("GET", "/parts/")
    assert restored_state(url, tmp_path) == state
    assert link.count("GET", "/parts/") == before + 1
    assert not kept.exists()


def test_restore_with_layers_keeps_no_downloads(link, url, tmp_path, monkeypatch):
    """They would be plain, on the disk of an encrypted store."""
    monkeypatch.delenv("TMPDIR", raising=False)
    write(tmp_path / "data", url, "value")
    cached = []
    monkeypatch.setattr(Downloads, "put", lambda _, name, data: cached.append(name))
    revstore.restore(url, tmp_path / "encrypted", layer=encrypt(tmp_path, 1))
    assert not cached
    revstore.restore(url, tmp_path / "plain")
    assert cached


def test_private_ca(minio_port, tmp_path, monkeypatch):
    """The error names the certificate, and each way to trust the CA works."""
    ca = make_identity(tmp_path, ca=True)
    monkeypatch.delenv("AWS_CA_BUNDLE", raising=False)
    with running_link(minio_port, ca.issue("127.0.0.1")) as link:
        url = link.url("tls").replace("http:", "https:")
        with pytest.raises(StorageError, match=r"certificate is not trusted.*ca_file"):
            patient_bucket(url).get("a")
        for setting in (f"ca_file={ca.crt}", "allow_invalid_certificates=true"):
            assert patient_bucket(f"{url}&{setting}").get("a") is None
        monkeypatch.setenv("AWS_CA_BUNDLE", ca.crt)
        assert patient_bucket(url).get("a") is None


def test_url_wins_over_the_environment(link, url, minio_port, monkeypatch):
    """No variable redirects a request, or adds its credentials."""
    with running_link(minio_port) as other:
        for name in ("ENDPOINT_URL_S3", "ENDPOINT_URL", "ENDPOINT"):
            monkeypatch.setenv(f"AWS_{name}", f"http://127.0.0.1:{other.server_port}")
        for name in ("ACCESS_KEY_ID", "SECRET_ACCESS_KEY", "SESSION_TOKEN", "REGION"):
            monkeypatch.setenv(f"AWS_{name}", "made-up\n")
        assert patient_bucket(f"{url}&timeout=300s&allow_http=true").put("a", b"")
    assert (link.count("PUT"), other.requests) == (1, {})


def test_only_a_true_listing_means_empty(link, url, tmp_path):
    """A page in place of any one listing loses nothing, and in place of all fails."""
    page = b"<html><body>Please log in</body></html>"
    assert initial_history({"archive": url}) is None
    state = write(tmp_path / "data", url, "value")
    link.fault = lambda kind, _: (200, page) if kind == "LIST" else None
    with pytest.raises(StorageError, match="cannot be trusted"):
        initial_history({"archive": url})
    for number in count(1):
        wrong = link.count("LIST") + number
        link.fault = lambda kind, _, wrong=wrong: (
            (200, page) if (kind, link.count("LIST")) == ("LIST", wrong) else None
        )
        assert restored_state(url, tmp_path) == state
        if link.count("LIST") < wrong:
            break


def test_bucket_that_never_overwrites(link, url, tmp_path, monkeypatch, caplog):
    """On Google Cloud Storage, that goes with the lack of permission to delete."""
    monkeypatch.setattr(catalog, "SEGMENTS_PER_HEAD", 1)

    def refuse(kind, path):
        is_repeat = link.requests[kind, path] > 1 and "probe" in path
        is_overwrite = kind == "PUT" and (path.endswith("/head") or is_repeat)
        return (403, b"") if kind == "DELETE" or is_overwrite else None

    link.fault = refuse
    assert initial_history({"archive": url}) is None
    with open_store(tmp_path / "data", url) as store:
        for _ in range(3):
            wait_archived(url, store.put("key", "value").revision)
        state, failures = state_of(store), metrics_of(store)["failures_total"]
    assert (failures, restored_state(url, tmp_path)) == (0, state)
    assert caplog.text.count("the head cannot be updated") == 1


@pytest.mark.parametrize("cold", ["bases", "parts"])
def test_object_in_cold_storage(cold, link, url, tmp_path):
    """An object that alone is refused is replaced, and stops no restore."""
    state = write(tmp_path / "data", url, "value")
    old = f"/{cold}/{spans(url)[0].bases[0].id}"
    link.fault = lambda kind, path: (
        (403, b"") if kind == "GET" and old in path else None
    )
    open_store(tmp_path / "data", url).close()
    assert spans(url)[0].bases[-1].id not in old
    assert restored_state(url, tmp_path) == state


def test_foreign_objects_are_ignored(link, url, tmp_path, capsys):
    """They are neither read as the archive's, nor deleted with it."""
    write(tmp_path / "data", url, "first")
    bucket, root = patient_bucket(url), url.partition("@bucket")[2].partition("?")[0]
    paths = [p.partition(f"{root}/")[2] for kind, p in link.requests if kind == "PUT"]
    folders = {p[:at] for p in paths for at, c in enumerate(p) if c == "/"}
    names = {f"{f}/{n}" for f in folders for n in (".keep", "0.tmp", "7", "x/y")}
    for name in names:
        bucket.put(name, b"foreign")
    options = {"archive_retention": "1ms", "archive_base_interval": "1ns"}
    with open_store(tmp_path / "data", url, **options) as store:
        store.put("key", "second")
        wait_for(lambda: link.count("DELETE"), "an expiry", poll_s=0.02)
        state = state_of(store)
    assert restored_state(url, tmp_path) == state
    assert "warning" not in run(capsys, "archive", "list", url)
    assert "is intact" in run(capsys, "archive", "verify", url)
    assert all(map(bucket.get, names))


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        ("/path", "/a#b", "a #"),
        ("/path", "/a/../b", "'..'"),
        ("/path", "/a/%2e%2e/b", "'..'"),
        ("/path", "//path", "an empty part"),
        ("/path", "/a@b", "a second @"),
        ("&region", "?region", "separate them with &"),
        ("&region", "&AWS_REGION=a&region", "sets region twice"),
        ("&region", "&bucket=other&region", "another bucket"),
        ("&region", "&timeout=soon&region", "soon"),
        ("http://", "", "write https://HOST"),
        ("127.0.0.1:9", "127.0.0.1:99999", "write https://HOST"),
        ("us-east-1", "us%0A", "region has a line break"),
        (SECRET_KEY, "made-up%20", "secret_access_key has a line break, or a space"),
    ],
)
def test_unclear_urls_are_refused(old, new, message):
    """The mistake is named before any request."""
    pytest.importorskip("obstore")
    with pytest.raises(ConfigError, match=message):
        open_archive(s3_url(9, "bucket/path").replace(old, new), {})


@pytest.fixture
def links(minio_port):
    """A link for each of three members, so that their requests are counted apart."""
    with ExitStack() as stack:
        yield {name: stack.enter_context(running_link(minio_port)) for name in "abc"}


@pytest.mark.long
def test_billed_requests_of_a_cluster(links, tmp_path, long_run, capsys):
    """The simulated counts hold for real members: with ``--long``, at the real pace."""
    interval_s, intervals = (1, 200) if long_run else (0.1, 100)
    flags = (f"--archive-interval={interval_s}s", "--election-timeout=3000")
    path = secrets.token_hex(4)
    with Cluster(tmp_path, flags=flags) as cluster:
        for name, member in cluster.members.items():
            member.command = cluster.command(
                member, f"--archive={links[name].url(path)}"
            )
        cluster.start()

        def restorable():
            return max(metric(m, "restorable_revision") for m in cluster.running())

        wait_for(restorable, "the first check", poll_s=0.05)
        link = links[cluster.leader().name]
        with revstore.connect(cluster.running()[0].url, timeout_s=60) as client:
            for number in range(-5, intervals):
                if number == 0:
                    for each in links.values():
                        each.requests.clear()
                    started_at = time.monotonic()
                uploads = link.count("PUT", "/log/")
                for key in "abcde":
                    revision = client.put(key, DATA[:400]).revision
                wait_for(
                    lambda n=uploads: link.count("PUT", "/log/") > n,
                    "an upload",
                    poll_s=0.02,
                )
        wait_for(lambda: restorable() == revision, "the last upload", poll_s=0.05)
        wait_for(lambda: link.count("DELETE"), "a merge", poll_s=0.05)
        billed = link.count("PUT") + link.count("LIST")
        seconds = time.monotonic() - started_at
        segments = link.count("PUT", "/log/")
        assert f"at revision {revision};" in run(
            capsys, "restore", link.url(path), f"--data-dir={tmp_path}/new"
        )
    print(f"{billed} PUTs and LISTs, {segments} segments, {seconds:.0f} s")  # noqa: T201
    assert billed <= 1.1 * segments
    for follower in set(links.values()) - {link}:
        assert follower.count("PUT") == 0
        assert follower.count("LIST") <= follower_listings_max(seconds)
