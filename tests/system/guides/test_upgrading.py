"""The upgrade guide works as typed, on what the last release has left."""

import shlex
import sys

import pytest

import revstore
from revstore.version import PREVIOUS_RELEASE, revstore_version
from tests.support.cluster import Cluster
from tests.support.manual import follow, page, section, steps
from tests.support.process import run_command
from tests.support.releases import RELEASE, release

PROGRAM = """\
import revstore

with revstore.open("data") as store:
    store.put(f"run/{store.count()}", "value")
"""


def commands(title):
    """Return each command of a section, with its output, as a page of its own."""
    found = steps(section("upgrading.md", title))
    return [f"```console\n$ {command}{shown}```" for command, shown in found]


def test_guide_is_for_this_release():
    """A new version fails here until the guide's commands and its table name it."""
    text, version = page("upgrading.md"), revstore_version()
    assert f"venv revstore-{version}\n" in text
    assert f"image.tag={version}\n" in text
    assert f"| {version} | this one |" in text
    assert f"All members must run {PREVIOUS_RELEASE};" in text


@pytest.mark.slow
@pytest.mark.long
def test_cluster(tmp_path):
    """Each step works in the mixed cluster, and every member keeps all writes."""
    *preparation, check, wait, show_release = commands("Upgrade a cluster")
    old_program = release(RELEASE, tmp_path / "release")
    with Cluster(tmp_path, flags=["--election-timeout=2000"]) as cluster:
        members = list(cluster.members.values())
        for member in members:
            member.command = [*old_program, *member.command[1:]]
        cluster.start()
        leader = cluster.leader()
        endpoint = {"ETCDCTL_ENDPOINTS": leader.client_url}
        follow("\n".join(preparation), tmp_path, **endpoint)
        for member in sorted(members, key=lambda member: member is leader):
            with revstore.connect(member.client_url, timeout_s=60) as client:
                client.put(member.name, "before its upgrade")
            member.command = cluster.command(member)
            follow(check, tmp_path, FLAGS=shlex.join(member.command[2:]))
            assert member.stop() == 0
            member.start()
            follow(wait, tmp_path, **endpoint)
        for member in members:
            follow(show_release, tmp_path, ETCDCTL_ENDPOINTS=member.client_url)
            with revstore.connect(member.client_url, timeout_s=60) as client:
                assert client.count() == len(members)


@pytest.mark.slow
@pytest.mark.long
def test_program(tmp_path, monkeypatch):
    """The new release goes on with the old store, and the old one with the copy."""
    (copy,) = commands("Upgrade a program")
    monkeypatch.delenv("REVSTORE_PREVIOUS", raising=False)
    *in_old_release, _ = release(RELEASE, tmp_path / "release")
    monkeypatch.chdir(tmp_path)
    (tmp_path / "app.py").write_text(PROGRAM)

    def count():
        with revstore.open("data") as store:
            return store.count()

    run_command(*in_old_release, sys.executable, "app.py")
    follow(copy, tmp_path)
    for _ in range(2):
        run_command(sys.executable, "app.py")
    assert count() == 3
    (tmp_path / "data").rename("upgraded")
    (tmp_path / "data.before-upgrade").rename("data")
    run_command(*in_old_release, sys.executable, "app.py")
    assert count() == 2
