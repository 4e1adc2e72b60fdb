"""A CA file is reloaded however it changes, and an unusable one changes nothing."""

from __future__ import annotations

import os
import ssl
import time
from contextlib import closing
from itertools import count, permutations
from pathlib import Path
from types import SimpleNamespace

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes

from revstore.errors import ApiError, ConfigError, TransportError
from revstore.interfaces import tls_files
from revstore.interfaces.channel import ChannelTls
from revstore.interfaces.etcd_peers import VERSION_REQUEST
from revstore.interfaces.peers import PeerTls
from revstore.interfaces.transport import TlsOptions
from revstore_conformance.transport.members import captured_logs
from revstore_conformance.transport.server import until
from revstore_grpcio import callers
from revstore_net import sources, watched_files
from revstore_net.trust_files import parse_trusted, watch_trusted
from tests.support.tls.certificates import PEM, key_pem, make_identity
from tests.transports.peers import all_peers
from tests.transports.resumer import Resumer
from tests.transports.support import (
    ECHO,
    TIMEOUT_S,
    LocalServer,
    all_servers,
    assert_echoes,
    local_url,
    make_cluster,
)

pytestmark = pytest.mark.slow

LOCAL = "127.0.0.1"
DAY_S = 86_400
needs_memfd = pytest.mark.skipif(
    not hasattr(os, "memfd_create"), reason="needs files in memory"
)
_versions = count()


def bundle(*authorities):
    return b"".join(ca.certificate.public_bytes(PEM) for ca in authorities)


def rename_over(path, content):
    path.with_suffix(".new").write_bytes(content)
    path.with_suffix(".new").replace(path)


def swap_secret(path, content):
    """Replace the link to a directory, as the kubelet does in a Secret's volume."""
    version = path.with_name(f"..{next(_versions)}")
    version.mkdir()
    (version / path.name).write_bytes(content)
    path.with_name("..next").symlink_to(version.name)
    path.with_name("..next").replace(path.with_name("..data"))
    if not path.is_symlink():
        path.unlink()
        path.symlink_to(f"..data/{path.name}")


def keep_size_and_time(path, content):
    before = path.stat()
    path.write_bytes(content.ljust(before.st_size, b"\n"))
    os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))
    assert path.stat().st_size == before.st_size


WRITERS = [Path.write_bytes, rename_over, swap_secret, keep_size_and_time]


@pytest.fixture
def old(tmp_path):
    return make_identity(tmp_path, ca=True)


@pytest.fixture
def new(tmp_path):
    return make_identity(tmp_path, ca=True, days=(-1, 9))


@pytest.fixture
def both(old, new, tmp_path):
    """A CA file that never changes, for the side that is not under test."""
    (tmp_path / "both").write_bytes(bundle(old, new))
    return str(tmp_path / "both")


@pytest.fixture
def ca_file(old, tmp_path):
    (tmp_path / "ca").write_bytes(bundle(old).ljust(4096, b"\n"))
    return tmp_path / "ca"


async def can_call(channel):
    try:
        return await channel.unary(ECHO, b"x") == b"x"
    except ApiError:
        return False


async def admits(server, both, *authorities, url=""):
    """Return whether a new client of each CA is served."""
    clients = (ChannelTls(both, *ca.issue().pair) for ca in authorities)
    return [await can_call(server.channel(url=url, tls=tls)) for tls in clients]


def statuses(path):
    reported = (status for report in tls_files.reporters for status in report())
    return [status for status in reported if status.file == str(path)]


@all_servers
@pytest.mark.parametrize("write", WRITERS)
@pytest.mark.sample("*-grpc", "swap_secret-*")
async def test_server_follows_its_ca_file(old, new, both, ca_file, kind, write):
    """On each of its ports, a server trusts exactly the CAs that are in the file."""
    tls = TlsOptions(*old.issue(LOCAL).pair, str(ca_file))
    urls = [local_url(kind, tls=True)] * 2
    async with LocalServer(kind, tls=tls, urls=urls) as server:
        for trusted in ([old], [new, old], [new]):
            write(ca_file, bundle(*trusted))
            for url in server.impl.addresses():
                seen = await admits(server, both, old, new, url=url)
                assert seen == [old in trusted, new in trusted]


@pytest.mark.parametrize("kind", ["grpc", "grpcio"])
@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
async def test_session_ends_with_its_ca(old, new, ca_file, kind, version):
    """A session of a removed CA does not resume, and other clients fall back."""
    ca_file.write_bytes(bundle(old, new))
    tls = TlsOptions(*old.issue(LOCAL).pair, str(ca_file))
    async with LocalServer(kind, tls=tls) as server:
        with (
            closing(Resumer(old.issue(), version)) as retired,
            closing(Resumer(new.issue(), version)) as current,
        ):
            for client in (retired, current) * 2:
                assert await client.is_admitted(server.url)
            assert retired.resumed == (kind == "grpcio" or version.name == "TLSv1_2")
            ca_file.write_bytes(bundle(new))
            assert not await retired.is_admitted(server.url)
            assert await current.is_admitted(server.url)
            assert not current.resumed


@pytest.mark.parametrize("kind", ["grpc", "grpcio"])
async def test_ca_renewed_with_its_key(tmp_path, monkeypatch, ca_file, kind):
    """Clients and their sessions outlive the first certificate of a renewed CA."""
    root = make_identity(tmp_path, ca=True, days=(-1, 1))
    leaf, first = root.issue(LOCAL, days=(-1, 9)), root.certificate
    renewed = x509.CertificateBuilder(
        first.subject,
        first.subject,
        first.public_key(),
        x509.random_serial_number(),
        first.not_valid_before_utc.replace(tzinfo=None),
        leaf.certificate.not_valid_after_utc.replace(tzinfo=None),
    ).add_extension(x509.BasicConstraints(True, None), critical=True)
    ca_file.write_bytes(bundle(root))
    async with LocalServer(kind, tls=TlsOptions(*leaf.pair, str(ca_file))) as server:
        with closing(Resumer(leaf, ssl.TLSVersion.TLSv1_2)) as client:
            assert await client.is_admitted(server.url)
            signed = renewed.sign(root.private_key, hashes.SHA256())
            ca_file.write_bytes(signed.public_bytes(PEM))
            later = SimpleNamespace(time=lambda: time.time() + 3 * DAY_S)
            monkeypatch.setattr("revstore_net.tls.native", later)
            monkeypatch.setattr(callers, "time", later)
            for _ in range(2):
                assert await client.is_admitted(server.url)
            assert client.resumed


@all_servers
async def test_open_connection_outlives_its_ca(
    old, new, both, ca_file, monkeypatch, kind
):
    """Removing a CA cuts off no open connection, even after its certificate expired."""
    tls = TlsOptions(*old.issue(LOCAL).pair, str(ca_file))
    async with LocalServer(kind, tls=tls) as server:
        busy, idle = (
            server.channel(tls=ChannelTls(both, *old.issue().pair)) for _ in range(2)
        )
        await idle.connect()
        await assert_echoes(busy)
        ca_file.write_bytes(bundle(new))
        assert await admits(server, both, old, new) == [False, True]
        await assert_echoes(idle)
        later = SimpleNamespace(time=lambda: time.time() + 3 * DAY_S)
        monkeypatch.setattr(callers, "time", later)
        await assert_echoes(busy)


@needs_memfd
@all_servers
@pytest.mark.parametrize(
    "order", list(permutations(["ca", "crt", "key"])), ids="-".join
)
@pytest.mark.sample(every=2)
async def test_files_change_one_by_one(old, new, both, ca_file, kind, order):
    """A new CA takes effect at once, also while the key pair is half replaced."""
    pair = [str(ca_file.with_name(name)) for name in ("crt", "key")]
    old.issue(LOCAL).copy_to(*pair)
    leaf = new.issue(LOCAL)
    pending = {"ca": bundle(new), "crt": bundle(leaf), "key": key_pem(leaf.private_key)}
    async with LocalServer(kind, tls=TlsOptions(*pair, str(ca_file))) as server:
        for name in order:
            rename_over(ca_file.with_name(name), pending.pop(name))
            client_ca, stranger = (old, new) if "ca" in pending else (new, old)
            server_ca = old if pending.keys() & {"crt", "key"} else new
            seen = await admits(server, server_ca.crt, client_ca, stranger)
            assert seen == [True, False]


@all_servers
async def test_revocation_list_of_the_new_ca(old, new, both, ca_file, kind):
    """A list of the new CA counts, even if it arrives before that CA."""
    (crl := ca_file.with_name("crl")).write_bytes(old.revoke())
    tls = TlsOptions(*old.issue(LOCAL).pair, str(ca_file), crl_file=str(crl))
    revoked = new.issue()
    async with LocalServer(kind, tls=tls) as server:
        crl.write_bytes(new.revoke(revoked))
        assert await admits(server, both, old) == [True]
        ca_file.write_bytes(bundle(new))
        assert await admits(server, both, new) == [True]
        assert not await can_call(server.channel(tls=ChannelTls(both, *revoked.pair)))


@all_servers
@pytest.mark.parametrize("fault", ["missing", "empty", "garbage", "half written"])
@pytest.mark.sample("*half*", "*missing*")
async def test_unusable_ca_file(old, new, both, ca_file, monkeypatch, kind, fault):
    """The fault is reported without a connection, is logged once, and harms nothing."""
    monkeypatch.setattr(watched_files, "POLL_INTERVAL_S", 0.01)
    pair = [str(ca_file.with_name(name)) for name in ("crt", "key")]
    old.issue(LOCAL).copy_to(*pair)
    content = {"empty": b"", "garbage": b"\0?", "half written": bundle(new, old)[:-99]}
    async with (
        LocalServer(kind, tls=TlsOptions(*pair, str(ca_file))) as server,
        LocalServer("grpc", tls=TlsOptions(*pair, str(ca_file))),
    ):
        assert [status.is_failing for status in statuses(ca_file)] == [False] * 2
        with captured_logs() as lines:
            if fault == "missing":
                ca_file.unlink()
            else:
                rename_over(ca_file, content[fault])
            await until(lambda: all(s.is_failing for s in statuses(ca_file)), "alerts")
            new.issue(LOCAL).copy_to(*pair)
            assert await admits(server, new.crt, old, new) == [True, False]
        errors = [line for line in lines if line.levelname == "ERROR"]
        assert sum("trusted CA file" in line.getMessage() for line in errors) == 1
        rename_over(ca_file, bundle(new))
        assert await admits(server, both, old, new) == [False, True]
        expiry = new.certificate.not_valid_after_utc.timestamp()
        assert tls_files.TlsFileStatus(str(ca_file), False, expiry) in statuses(ca_file)
    assert not statuses(ca_file)


def test_every_prefix_of_a_bundle(old, new):
    """A reload accepts a half-written bundle only if it ends between two blocks."""
    content, accepted = bundle(old, new), set()
    for size in range(len(content) + 1):
        try:
            parse_trusted("ca", content[:size], is_reload=True)
        except ConfigError:
            continue
        accepted.add(content[:size].rstrip())
    assert accepted == {bundle(old).rstrip(), content.rstrip()}
    retired = parse_trusted("ca", b"# " + content, is_reload=True)
    assert retired == parse_trusted("ca", bundle(new))


def test_writes_within_one_timestamp(old, new, ca_file, monkeypatch):
    """A file is read until its stamp has settled, and is then left alone."""
    clock, real_stat = SimpleNamespace(now=0.0), os.stat
    frozen = real_stat(ca_file)
    monkeypatch.setattr(sources.native, "monotonic", lambda: clock.now)
    monkeypatch.setattr(
        os, "stat", lambda p, **k: frozen if p == str(ca_file) else real_stat(p, **k)
    )
    source = watch_trusted(object(), str(ca_file))
    for issuer in (new, old):
        ca_file.write_bytes(bundle(issuer))
        clock.now += sources.SETTLE_S
        source.reload()
        assert list(source.value.certificates) == parse_trusted("ca", bundle(new))


def test_ca_from_a_pipe(old):
    """A CA from the shell's process substitution is read once, and stays valid."""
    reader, writer = os.pipe()
    with open(reader, "rb"):
        with open(writer, "wb") as pipe:
            pipe.write(bundle(old))
        source = watch_trusted(object(), f"/dev/fd/{reader}")
        source.reload()
    assert not source.error


@all_servers
async def test_client_follows_its_files(old, new, ca_file, kind):
    """A long-lived channel reconnects with the current CA and key pair."""
    pair = [str(ca_file.with_name(name)) for name in ("crt", "key")]
    old.issue().copy_to(*pair)
    tls = ChannelTls(str(ca_file), *pair)
    theirs = TlsOptions(*new.issue(LOCAL).pair, new.crt)
    async with LocalServer(kind, tls=theirs) as server:
        channel = server.channel(tls=tls)
        assert not await can_call(channel)
        new.issue().copy_to(*pair)
        ca_file.write_bytes(bundle(new))
        await assert_echoes(channel)
        ca_file.write_bytes(b"")
        await assert_echoes(server.channel(tls=tls))
        with pytest.raises(ConfigError, match="contains no certificate"):
            server.channel(tls=ChannelTls(str(ca_file), *pair))
        ca_file.write_bytes(bundle(old))
        assert not await can_call(server.channel(tls=tls))


@all_peers
async def test_members_follow_their_ca_file(old, new, both, ca_file, kind):
    """A member dials, accepts and asks by the last valid content of its CA file."""
    tls = PeerTls(*old.issue(LOCAL).pair, str(ca_file))
    theirs = {ca.crt: PeerTls(*ca.issue(LOCAL).pair, both) for ca in (old, new)}
    async with make_cluster(kind, tls=True) as cluster:
        member = await cluster.start(1, tls=tls)
        current = await cluster.start(2, tls=theirs[new.crt])
        retired = await cluster.start(3, tls=theirs[old.crt])

        async def can_ask(target, options):
            url = target.peers.addresses()[0]
            try:
                await cluster.transport.ask(url, VERSION_REQUEST, options, TIMEOUT_S)
            except TransportError:
                return False
            return True

        for content, trusted in ((bundle(old), old), (bundle(new), new), (b"", new)):
            rename_over(ca_file, content)
            for ca, other in ((old, retired), (new, current)):
                assert await can_ask(other, tls) == (ca is trusted)
                assert await can_ask(member, theirs[ca.crt]) == (ca is trusted)
        with captured_logs() as lines:
            member.peers.set_peer(3, retired.peers.addresses())
            await cluster.logged(lines, "member is unreachable", "certificate")
        member.peers.set_peer(2, current.peers.addresses())
        current.peers.set_peer(1, member.peers.addresses())
        await cluster.reach(member, current)
        await cluster.reach(current, member)
