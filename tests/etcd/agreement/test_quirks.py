"""Sweeps over the rules that random requests rarely reach, beside a real etcd."""

from itertools import product
from random import Random

import grpc
import pytest

import revstore
from tests.etcd.agreement.traffic import Traffic
from tests.support.differential.harness import get_seed
from tests.support.process import wait_for
from tests.support.releases import LEGACY_RELEASE, release
from tests.support.requests.random_logged import PASSWORD
from tests.support.servers.mixed_cluster import ETCD, NEEDS_ETCD, MixedCluster

pytestmark = NEEDS_ETCD

FLAGS = ("--bcrypt-cost=4", "--election-timeout=2000")


@pytest.fixture(scope="module")
def pair(tmp_path_factory):
    """An etcd and a revstore member that have founded a cluster together."""
    path = tmp_path_factory.mktemp("pair")
    with MixedCluster(path, (ETCD, "lmdb"), *FLAGS) as cluster:
        cluster.start()
        with Traffic(cluster.members.values(), get_seed(1)) as traffic:
            traffic.enable_auth()
            yield traffic


def common_error(traffic, path, user="root", /, **fields):
    """Send a request through each member; return the error that all give, or ""."""
    errors = set()
    for member in traffic.members:
        try:
            traffic.call(member, path, user, **fields)
            errors.add("")
        except grpc.RpcError as error:
            errors.add(error.details())
    assert len(errors) == 1, (fields, errors)
    return errors.pop()


def grant(traffic, role, key, end, kind="READWRITE"):
    perm = {"permType": kind, "key": key, "range_end": end}
    traffic.call(traffic.members[0], "Auth/RoleGrantPermission", name=role, perm=perm)


def test_transaction_reports_etcds_error(pair):
    """Of two failing operations at any depth, the same one names the error."""
    etcd = pair.members[0]
    revision = pair.call(etcd, "KV/Put", key=b"k").header.revision
    pair.call(etcd, "KV/Compact", revision=revision)

    def failing(key):
        ops = [
            {"request_put": {"key": key, "lease": 99}},
            {"request_put": {"key": key, "ignore_lease": True}},
            {"request_put": {"key": key, "lease": 99, "ignore_value": True}},
            {"request_range": {"key": key, "revision": 1}},
            {"request_range": {"key": key, "range_end": b"z", "revision": 2**40}},
            {"request_put": {}},
        ]
        return ops + [{"request_txn": {"success": [op]}} for op in ops]

    pairs = product(failing(b"x"), failing(b"y"))
    assert len({common_error(pair, "KV/Txn", success=ops) for ops in pairs}) == 5


def test_permissions_keep_etcds_order(pair, long_run):
    """Permissions with equal keys are ordered and replaced alike, at every length."""
    random = Random(get_seed(1))
    for number in range(100 if long_run else 4):
        role = f"sorted {number}"
        pair.call(pair.members[0], "Auth/RoleAdd", name=role)
        keys = [bytes([key]) for key in range(random.randint(2, 12))]
        weights = [random.random() ** 3 for _ in keys]
        for _ in range(70):
            (key,) = random.choices(keys, weights)
            end = bytes([random.randrange(20, 40)])
            grant(pair, role, key, end, random.randrange(3))
        pair.check_agreement()


def test_empty_ranges_need_etcds_permissions(pair, long_run):
    """A range that ends before it starts is allowed or refused alike."""
    random, etcd = Random(get_seed(1)), pair.members[0]
    outcomes = set()
    for number in range(50 if long_run else 2):
        user = f"user {number}"
        pair.call(etcd, "Auth/UserAdd", name=user, password=PASSWORD)
        starts = random.sample(range(1, 30), 12)
        for position, start in enumerate(starts):
            role = f"{user} {position:02}"
            pair.call(etcd, "Auth/RoleAdd", name=role)
            pair.call(etcd, "Auth/UserGrantRole", user=user, role=role)
            grant(pair, role, bytes([start]), bytes([start + random.randint(1, 3)]))
        for key, end in product(starts, starts):
            if end <= key:
                span = {"key": bytes([key]), "range_end": bytes([end])}
                outcomes.add(common_error(pair, "KV/Range", user, **span))
    assert outcomes == {"", "etcdserver: permission denied"}


@pytest.mark.parametrize("kind", [7, -1])
def test_alarm_of_an_unknown_type(pair, kind):
    """A member reports and clears an alarm that only etcd lets a client raise."""
    etcd, member = pair.members
    pair.call(etcd, "Maintenance/Alarm", action="ACTIVATE", alarm=kind)
    pair.check_agreement()
    assert f"alarm:{kind}" in pair.call(member, "Maintenance/Status").errors[0]
    login = {"user": "root", "password": PASSWORD}
    with revstore.connect(member.client_url, timeout_s=60, **login) as client:
        client.maintenance.disarm()
    assert not pair.call(etcd, "Maintenance/Alarm").alarms


def test_member_stops_at_a_key_that_it_cannot_store(tmp_path):
    """It never serves without a write that etcd has acknowledged."""
    flags = (*FLAGS, "--max-request-bytes=8000000")
    with MixedCluster(tmp_path, (ETCD,), *flags) as cluster:
        cluster.start()
        etcd, learner = cluster.members["a"], cluster.join("b", "lmdb", voter=False)
        with Traffic([etcd], 1) as traffic:
            traffic.call(etcd, "KV/Put", key=b"k" * (3 << 20))
        wait_for(lambda: learner.returncode, "the member to stop")
        assert "beyond revstore's limits" in learner.log_text


@pytest.mark.long
def test_etcd_joins_an_upgraded_cluster(tmp_path):
    """etcd gets the state that the legacy rules gave, instead of replaying their log."""
    with MixedCluster(tmp_path, ("lmdb",), *FLAGS) as cluster:
        member = cluster.members["a"]
        member.command[:1] = release(LEGACY_RELEASE, tmp_path / "release")
        cluster.start()
        with Traffic([member], 1) as traffic:
            traffic.enable_auth()
            assert (
                "name is empty"
                in traffic.start(member, "Lease/LeaseGrant", b"\x08\x7f", "").details()
            )
            member.stop()
            member.command = cluster.command(member)
            member.start()
            traffic.join(cluster, "b", ETCD)
            traffic.check_agreement()
