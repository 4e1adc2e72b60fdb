"""Helm drives running members: a failed upgrade or a rollback never costs them."""

from __future__ import annotations

import json
from contextlib import closing

import pytest

from tests.support.chart import CHART, needs_helm
from tests.support.kubernetes import needs_apiserver
from tests.support.process import wait_for
from tests.system.deploy.deployment import Deployment

pytestmark = [
    pytest.mark.slow,
    pytest.mark.long,
    pytest.mark.timeout(900),
    needs_helm,
    needs_apiserver,
]

ADMISSION = "/apis/admissionregistration.k8s.io/v1"
SHRINK = ("upgrade", CHART, "--reuse-values", "--set=replicas=1")


@pytest.fixture
def release(helm, tmp_path):
    """Three members that Helm has installed, under traffic."""
    with closing(Deployment(tmp_path, helm.namespace)) as release:
        helm.kubelet = release
        file = tmp_path / "values.json"
        file.write_text(json.dumps(release.values))
        helm.run("install", CHART, f"--values={file}")
        with release.traffic():
            yield release


def member_count(release):
    with release.connect(0) as client:
        return len(client.cluster.members())


def forbid_single_replicas(helm):
    """Add a policy that the chart cannot foresee, and wait until it is enforced."""
    rule = {
        "apiGroups": ["apps"],
        "apiVersions": ["v1"],
        "operations": ["UPDATE"],
        "resources": ["statefulsets"],
    }
    namespaces = {"matchLabels": {"kubernetes.io/metadata.name": helm.namespace}}
    policy = {
        "matchConstraints": {"resourceRules": [rule], "namespaceSelector": namespaces},
        "validations": [{"expression": "object.spec.replicas > 1"}],
    }
    binding = {"policyName": helm.namespace, "validationActions": ["Deny"]}
    for suffix, spec in (("policies", policy), ("policybindings", binding)):
        body = {"metadata": {"name": helm.namespace}, "spec": spec}
        helm.api.call("POST", f"{ADMISSION}/validatingadmission{suffix}", body, 201)

    def is_enforced():
        stateful = helm.get("statefulsets/revstore")
        stateful["spec"]["replicas"] = 1
        url = helm.url("statefulsets/revstore?dryRun=All")
        with helm.api.open("PUT", url, stateful) as response:
            return response.status == 422

    wait_for(is_enforced, "the policy", poll_s=0.3)


def test_rejected_upgrade_removes_no_member(helm, release):
    """That holds for an immutable field, and for a value that the API server refuses."""
    members = release.check()
    helm.run(*SHRINK, "--set=storage.size=20Gi", error="cannot change")
    helm.run(*SHRINK, "--set=resources.limits.cpu=1m", error="cpu limit")
    # A member that restarts with a shortened list would remove itself.
    release.restart(2)
    assert release.check() == members


def test_rollback_brings_the_members_back(helm, release):
    """It undoes a scale-down that succeeded, and one that failed after the removal."""
    release.check()
    helm.run(*SHRINK)
    assert len(release.check()) == 1
    helm.run("rollback")
    assert len(release.check()) == 3

    forbid_single_replicas(helm)
    helm.run(*SHRINK, error="denied request")
    assert (member_count(release), len(release.pods)) == (1, 3)
    helm.run("rollback")
    release.wait(lambda: member_count(release) == 3)
    assert len(release.check()) == 3
