"""The procedures of docs/backups.md work with the values that it shows."""

from __future__ import annotations

import re
from datetime import UTC, datetime
from textwrap import dedent

import pytest
import yaml

import revstore
from revstore.errors import ApiError
from tests.support.chart import needs_helm
from tests.support.etcd import needs_etcd, start_etcd
from tests.support.manual import section
from tests.support.process import REVSTORE, run_command
from tests.system.deploy.deployment import PASSWORD

pytestmark = [pytest.mark.slow, needs_helm, pytest.mark.timeout(900)]


def documented(heading, placeholder, replacement):
    """Return the YAML documents of a section of the manual."""
    text = section("backups.md", heading)
    assert placeholder in text
    text = text.replace(placeholder, replacement)
    blocks = re.findall(r"```yaml\n(.*?) *```", text, re.DOTALL)
    return [item for block in blocks for item in yaml.safe_load_all(dedent(block))]


def files_in(directory):
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}


@pytest.mark.long
@pytest.mark.parametrize("source", ["restoreFrom", "archive.restore"])
def test_drill_beside_production(release, drill, source, long_run):
    """Production later restores its own data, even if the drill shared its archive."""
    archive = release.values["archive"] | {"restore": True}
    release.apply(replicas=3 if long_run else 1, archive=archive)
    if source == "restoreFrom":
        (values,) = documented(
            "Run a restore drill", "s3://bucket/prod", archive["url"]
        )
        keys = {"AWS_ACCESS_KEY_ID": b"made-up"}
        drill.write_secret(values["restoreFrom"]["credentialsSecret"], keys)
    else:
        values = {"replicas": 2, "archive": archive}

    with release.traffic():
        members = release.check()
        before = release.keys()
        release.wait_archived()
        drill.apply(**values)
        assert before <= drill.keys()
        with drill.connect(0) as client:
            client.delete(prefix="k/")
            client.put("only in the drill", "v")
        if source != "restoreFrom":
            drill.wait_archived()
        assert release.check() == members

    expected = release.keys()
    assert set(release.acknowledged) <= expected
    release.wait_archived()
    release.lose_volumes(*release.pods)
    release.wait_ready()
    assert release.keys() == expected


@pytest.mark.long
def test_moments_of_an_encrypted_archive(release, drill):
    """Each field chooses its moment, and the source stays as it was."""
    key = release.path / "archive.key"
    run_command(REVSTORE, "archive", "keygen", key)
    url = release.values["archive"]["url"]
    for each in (release, drill):
        each.write_secret("key", {"archive.key": key.read_bytes()})
    drill.write_secret("source", {"url": url.encode()})
    release.apply(replicas=1, archive={"url": url, "keySecret": "key"})
    moments = []
    with release.connect(0) as client:
        for name in "abc":
            client.put(name, "v")
            moments.append((release.wait_archived(), datetime.now(UTC).isoformat()))
    release.uninstall()
    files = files_in(release.archive)
    (timeline,) = (path.name for path in release.archive.iterdir() if path.is_dir())

    for moment, expected in (
        ({"revision": moments[0][0]}, {b"a"}),
        ({"time": moments[1][1]}, {b"a", b"b"}),
        ({"timeline": timeline}, {b"a", b"b", b"c"}),
    ):
        source = {"urlSecret": "source", "keySecret": "key"}
        drill.apply(replicas=1, restoreFrom=source | moment)
        assert drill.keys() == expected
        drill.uninstall()
    assert files_in(release.archive) == files


@needs_etcd
def test_move_from_etcd(release, tmp_path, long_run):
    """The snapshot applies once; after that, the release's own archive comes first."""
    lasting = release.values | {"replicas": 3}
    with start_etcd(tmp_path / "etcd") as etcd, revstore.connect(etcd.url) as client:
        client.put("from etcd", "v")
        revision = client.revision
        client.auth.add_user("root", PASSWORD)
        client.auth.add_role("root")
        client.auth.grant_role("root", "root")
        client.auth.enable()
        heading = "Move from another etcd chart"
        _, job, values = documented(heading, "http://etcd:2379", etcd.url)
        (container,) = job["spec"]["template"]["spec"]["containers"]
        container["args"].append(f"--user=root:{PASSWORD}")
        saved = release.run_job(job)
        assert saved.returncode == 0, saved.log_text

    release.apply(**values)
    with release.connect(0) as client:
        assert client.get("from etcd").mod_revision == revision
        assert client.revision >= revision + 1_000_000_000
        assert client.get("from etcd", revision=revision).value == b"v"
        with pytest.raises(ApiError, match="compacted"):
            client.get("from etcd", revision=revision + 1)
        client.put("after the move", "v")
    release.wait_archived()
    release.lose_volumes(0)
    release.wait_ready()
    assert release.keys() == {b"from etcd", b"after the move"}

    if long_run:
        release.values = lasting
        with release.traffic():
            release.apply()
            assert len(release.check()) == 3
        assert {b"from etcd", b"after the move"} < release.keys()
