"""The chart's pods follow a new CA through their volumes, by the README's steps."""

from __future__ import annotations

from pathlib import Path

import pytest

import revstore
from revstore.client import ChannelTls
from revstore.errors import RevstoreError
from tests.support.chart import needs_helm
from tests.support.tls.certificates import make_identity

pytestmark = [pytest.mark.slow, needs_helm, pytest.mark.timeout(900)]


def admitted(release, server_ca, client_ca):
    """Return the pods that a new client reaches, if it trusts and uses these CAs."""
    tls = ChannelTls(server_ca.crt, *client_ca.issue().pair)

    def admits(number):
        url = f"https://{release.hosts[number]}:2379"
        try:
            with revstore.connect(url, tls=tls, connect_timeout_s=1) as client:
                return client.auth.status().enabled
        except RevstoreError:
            return False

    return set(filter(admits, release.pods))


@pytest.mark.long
@pytest.mark.parametrize("config_map", ["", "bundle"], ids=["secrets", "config-map"])
def test_new_ca_needs_no_restart(release, config_map, long_run):
    """Clients, jobs and new members use the new CA, and the old one is refused."""
    old, new = release.ca, make_identity(release.path, ca=True)
    release.values["tls"]["caConfigMap"] = config_map
    release.trust(old)
    release.apply(replicas=3 if long_run else 1)
    pids = {number: pod.pid for number, pod in release.pods.items()}
    pods = set(pids)

    with release.traffic():
        members = release.check()
        release.trust(old, new)
        release.wait(lambda: admitted(release, old, new) == pods)
        release.issue_certificates(new)
        release.wait(lambda: admitted(release, new, old) == pods)
        release.trust(new)
        release.wait(lambda: not admitted(release, new, old))
        release.tls = ChannelTls(new.crt, *new.issue().pair)
        assert release.check() == members

    # Open links outlive a CA, so it takes a job or a new member to try the peer port.
    release.run_hooks(release.render(), "post-upgrade")
    if long_run:
        with release.traffic():
            release.apply(replicas=4)
            assert members < release.check()
    assert {number: release.pods[number].pid for number in pods} == pids


@pytest.mark.long
def test_broken_ca_raises_the_alert(release):
    """The member keeps the old CA, and sets the metric that the chart's alert reads."""
    release.apply(replicas=1, monitoring={"alerts": True})
    metric = "revstore_tls_reload_failed"
    (rules,) = (o["spec"] for o in release.render() if o["kind"] == "PrometheusRule")
    assert f"{metric} == 1" in [rule["expr"] for rule in rules["groups"][0]["rules"]]
    truncated = Path(release.ca.crt).read_bytes()[:200]
    release.write_secret("revstore-server", {"ca.crt": truncated})
    release.wait(lambda: max(release.metric(metric)) == 1)
    assert admitted(release, release.ca, release.ca) == {0}
    release.trust(release.ca)
    release.wait(lambda: max(release.metric(metric)) == 0)
