"""Helm and a stock API server accept the chart with each option."""

from __future__ import annotations

import pytest
import yaml

from revstore.version import __version__
from tests.support.chart import CHART, Release, helm, needs_helm, render
from tests.support.kubernetes import needs_apiserver, start_apiserver
from tests.support.process import wait_for
from tests.support.server import start_server

pytestmark = [pytest.mark.slow, needs_helm]

ARCHIVE = "s3://bucket/prod?endpoint=http://127.0.0.1:9"
SNAPSHOT = {"volume": {"persistentVolumeClaim": {"claimName": "a"}}, "path": "b.db"}
OPTIONS = [
    {},
    {
        "networkPolicy": {
            "clients": [{"namespaceSelector": {"matchLabels": {"a": "b"}}}]
        }
    },
    {"whenFull": "compact"},
    {"replicas": 1, "disruptionBudget": False, "enabled": True},
    {"backend": "rocksdb", "profile": "kubernetes", "autoCompactionRetention": ""},
    {"tls": {"enabled": True, "serverSecret": "a", "peerSecret": "b"}},
    {"tls": {"enabled": True, "issuer": {"name": "ca"}}},
    {"tls": {"enabled": True}, "auth": {"rootSecret": "a", "jwtSecret": "b"}},
    {
        "archive": {
            "url": ARCHIVE,
            "restore": True,
            "keySecret": "a",
            "credentialsSecret": "b",
        }
    },
    {"tls": {"enabled": True, "caConfigMap": "a"}, "auth": {"rootSecret": "b"}},
    {
        "restoreFrom": {
            "url": ARCHIVE,
            "credentialsSecret": "a",
            "keySecret": "b",
            "time": "2026-12-24 09:30Z",
            "timeline": "1234",
        }
    },
    {"restoreFrom": {"urlSecret": "a", "revision": 5}, "archive": {"url": ARCHIVE}},
    {"restoreFrom": {"snapshot": SNAPSHOT, "bumpRevision": 1_000_000_000}},
    {"postgres": {"url": "host=127.0.0.1 port=9", "credentialsSecret": "a"}},
    {
        "spread": {"required": True},
        "nodeSelector": {"a": "b"},
        "tolerations": [{"key": "a"}],
    },
    {"monitoring": {"podMonitor": True, "alerts": True, "labels": {"a": "b"}}},
    {
        "image": {"pullSecrets": ["a"]},
        "storage": {"className": "b"},
        "serviceAccountName": "default",
        "podLabels": {"a": "b", "c": True},
        "jobs": {"podAnnotations": {"a": "b"}},
        "extraVolumes": [{"name": "a", "configMap": {"name": "a"}}],
        "extraVolumeMounts": [{"name": "a", "mountPath": "/a"}],
    },
]
CUSTOM_KINDS = {
    "Certificate": "cert-manager.io",
    "PodMonitor": "monitoring.coreos.com",
    "PrometheusRule": "monitoring.coreos.com",
}


def spec_of(kind, values):
    return next(item["spec"] for item in render(values) if item["kind"] == kind)


@pytest.mark.parametrize("values", OPTIONS)
def test_lint(values):
    """``helm lint`` has no warning."""
    assert "0 chart(s) failed" in helm("lint", "--strict", values=values)


@pytest.mark.parametrize(
    "values",
    [
        {"replica": 3},
        {"replicas": 0},
        {"podLabels": {"app.kubernetes.io/instance": "a"}},
        {"networkPolicy": {"enabled": False, "clients": [{"podSelector": {}}]}},
        {"networkPolicy": {"clients": [{"podSelector": {"app": "a"}}]}},
        {"networkPolicy": {"clients": [{}]}},
        {"extraArgs": ["--force-new-cluster"]},
        {"extraArgs": ["--peer-transport", "grpc"]},
        {"backend": "memory"},
        {"auth": {"rootSecret": "a"}},
        {"tls": {"peerSecret": "a"}},
        {"archive": {"restore": True}},
        {"restoreFrom": {"url": "backup.db"}},
        {"restoreFrom": {"url": ARCHIVE, "snapshot": SNAPSHOT}},
        {"restoreFrom": {"url": ARCHIVE, "time": "10m ago", "revision": 5}},
        {"restoreFrom": {"snapshot": {"path": "b.db"}}},
        {"restoreFrom": {"snapshot": SNAPSHOT, "revision": 5}},
        {"restoreFrom": {"bumpRevision": 5}},
        {"restoreFrom": {"url": ARCHIVE}, "postgres": {"url": "host=127.0.0.1 port=9"}},
        {"restoreFrom": {"url": "file:///a/"}, "archive": {"url": "file:///a"}},
        {
            "restoreFrom": {"url": "file:///a", "credentialsSecret": "a"},
            "archive": {"url": ARCHIVE},
        },
    ],
)
def test_bad_values(values):
    """Misspelled, unsafe and contradictory values render nothing."""
    assert helm("template", "revstore", values=values, status=1) == ""


def test_scaling_restarts_no_pod():
    """The pod template does not depend on the number of replicas."""
    three, five = (spec_of("StatefulSet", {"replicas": n}) for n in (3, 5))
    assert three["template"] == five["template"]


@pytest.mark.parametrize("value", ["true", True])
def test_pod_labels(value):
    """Each pod with the bucket's account has them, and the immutable selector does not."""
    label = "azure.workload.identity/use"
    values = {
        "serviceAccountName": "archiver",
        "podLabels": {label: value},
        "archive": {"url": ARCHIVE},
        "tls": {"enabled": True},
        "auth": {"rootSecret": "a"},
    }
    specs = (item.get("spec", {}) for item in render(values))
    pods = [spec["template"] for spec in specs if "template" in spec]
    assert {
        (pod["spec"].get("serviceAccountName"), pod["metadata"]["labels"].get(label))
        for pod in pods
    } == {("archiver", "true"), (None, None)}
    selector = spec_of("StatefulSet", values)["selector"]
    assert selector == spec_of("StatefulSet", {})["selector"]


def tokens(values, namespace="test", name="revstore"):
    """Return the token of each pod and job; the last flag counts."""
    specs = (item.get("spec", {}) for item in render(values, namespace, name))
    pods = (spec["template"]["spec"] for spec in specs if "template" in spec)
    containers = (pod["containers"][0] for pod in pods)
    flags = (
        dict(argument.partition("=")[::2] for argument in container["args"])
        for container in containers
        if "command" not in container
    )
    return {each["--initial-cluster-token"] for each in flags}


def test_each_release_has_its_own_token():
    """It identifies the deployment, so it must also stay as earlier charts made it."""
    assert tokens({}) == {"revstore.test"}
    assert tokens({}, namespace="drill") == {"revstore.drill"}
    assert tokens({}, name="drill") == {"drill-revstore.test"}


def test_jobs_follow_a_custom_token():
    """The members ignore a job that has another token."""
    assert tokens({"extraArgs": ["--initial-cluster-token=own"]}) == {"own"}


def test_each_object_is_rendered_once():
    """Kustomize and Argo CD cannot deploy two objects of the same name."""
    objects = render({"tls": {"enabled": True}, "auth": {"rootSecret": "a"}})
    names = {(item["kind"], item["metadata"]["name"]) for item in objects}
    assert len(names) == len(objects)


@pytest.mark.parametrize("is_installed", [False, True])
def test_upgrade_hooks_need_no_cluster(tmp_path, is_installed):
    """Without pods or Secrets, Argo CD can install, and Helm can correct a bad value."""
    release = Release(tmp_path)
    objects = render({"tls": {"enabled": True}})
    if is_installed:
        release.publish(objects)
    release.run_hooks(objects, "pre-upgrade")
    assert "Nothing to do" in (tmp_path / "revstore-scale-down.log").read_text()


def test_chart_has_no_links():
    """Users copy its folder, and Helm refuses a link whose target is missing."""
    assert not [path for path in CHART.rglob("*") if path.is_symlink()]


def test_default_spreading_needs_no_zone_labels():
    """Each key is a preference of its own, so a missing label disables only that one."""
    pod = spec_of("StatefulSet", {})["template"]["spec"]
    assert "topologySpreadConstraints" not in pod
    (terms,) = pod["affinity"]["podAntiAffinity"].values()
    keys = [term["podAffinityTerm"]["topologyKey"] for term in terms]
    assert keys == ["kubernetes.io/hostname", "topology.kubernetes.io/zone"]


def test_chart_follows_the_release():
    """The chart has this release's version and alerts; ``make fix`` copies those."""
    assert (
        yaml.safe_load((CHART / "Chart.yaml").read_text())["appVersion"] == __version__
    )
    alerts = (CHART.parents[2] / "docs" / "prometheus-alerts.yaml").read_text()
    rules = spec_of("PrometheusRule", {"monitoring": {"alerts": True}})
    assert rules == yaml.safe_load(alerts)


def test_alerts_link_to_the_runbook():
    """Each link gets the address at which the team reads the manual."""
    url = "https://wiki.example/alerts.html"
    values = {"monitoring": {"alerts": True, "runbookUrl": url}}
    for rule in spec_of("PrometheusRule", values)["groups"][0]["rules"]:
        assert rule["annotations"]["runbook_url"] == f"{url}#{rule['alert'].lower()}"


def define_kind(api, kind, group):
    """Stand in for an operator's definition, without its schema."""
    plural = f"{kind.lower()}s"
    schema = {"type": "object", "x-kubernetes-preserve-unknown-fields": True}
    version = {"name": "v1", "served": True, "storage": True}
    spec = {
        "group": group,
        "scope": "Namespaced",
        "names": {"kind": kind, "plural": plural},
        "versions": [version | {"schema": {"openAPIV3Schema": schema}}],
    }
    body = {"metadata": {"name": f"{plural}.{group}"}, "spec": spec}
    api.call(
        "POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", body, 201
    )

    def is_served():
        with api.open("GET", f"/apis/{group}/v1/{plural}") as response:
            return response.status == 200

    wait_for(is_served, plural, poll_s=0.2)


def try_create(api, item, status=201):
    prefix = "api" if item["apiVersion"] == "v1" else "apis"
    plural = f"{item['kind'].lower()}s".replace("policys", "policies")
    path = f"/{prefix}/{item['apiVersion']}/namespaces/test/{plural}"
    api.call("POST", f"{path}?dryRun=All&fieldValidation=Strict", item, status)


def pod_of(owner):
    spec = owner["spec"]["template"]["spec"]
    if "volumeClaimTemplates" in owner["spec"]:
        spec["volumes"].append(
            {"name": "data", "persistentVolumeClaim": {"claimName": "a"}}
        )
    return {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a"}, "spec": spec}


@pytest.mark.soak
@needs_apiserver
@pytest.mark.timeout(600)
def test_api_server_accepts_each_option(tmp_path):
    """Every object is valid, and every pod meets the restricted policy."""
    with (
        start_server("lmdb", tmp_path / "store") as store,
        start_apiserver(tmp_path / "api", [store.url]) as api,
    ):
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        namespace = {"metadata": {"name": "test", "labels": labels}}
        api.call("POST", "/api/v1/namespaces", namespace, 201)
        account = {"metadata": {"name": "default"}}
        api.call("POST", "/api/v1/namespaces/test/serviceaccounts", account, 201)
        for kind, group in CUSTOM_KINDS.items():
            define_kind(api, kind, group)
        for values in OPTIONS:
            for item in render(values):
                try_create(api, item)
                if item["kind"] in ("StatefulSet", "Job"):
                    try_create(api, pod := pod_of(item))
        del pod["spec"]["securityContext"]
        try_create(api, pod, status=403)
