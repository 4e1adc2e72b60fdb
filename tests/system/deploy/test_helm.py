"""Helm installs, upgrades and rolls back the chart on an API server without nodes."""

from __future__ import annotations

import json
import re
import shlex
import shutil
from functools import partial

import pytest

from tests.support.chart import CHART, needs_helm
from tests.support.kubernetes import needs_apiserver
from tests.support.process import run_command
from tests.support.releases import RELEASE, unpack

pytestmark = [
    pytest.mark.slow,
    pytest.mark.long,
    pytest.mark.timeout(600),
    needs_helm,
    needs_apiserver,
]

REJECTED = [
    ({"storage": {"size": "20Gi"}}, "pass storage.size=10Gi"),
    ({"storage": {"size": "10G"}}, "pass storage.size=10Gi"),
    ({"storage": {"size": "1.2.3Gi"}}, "schema"),
    ({"storage": {"className": "fast"}}, "cannot change storage.className"),
    ({"tls": {"enabled": True}}, "cannot change"),
    ({"postgres": {"url": "host=127.0.0.1 port=9"}}, "cannot change"),
    ({"resources": {"limits": {"cpu": "100m"}}}, "less than or equal to cpu limit"),
    ({"resources": {"requests": {"memory": "1GB"}}}, "quantities must match"),
    ({"jobs": {"resources": {"limits": {"cpu": "1m"}}}}, "less than or equal"),
    ({"jobs": {"podAnnotations": {"a b": "c"}}}, "annotations"),
    ({"nodeSelector": {"disk": "very fast"}}, "nodeSelector"),
    ({"nodeSelector": {"fast": True}}, "nodeSelector"),
    ({"tolerations": [{"key": "a", "operator": "Is"}]}, "operator"),
    ({"spread": {"topologyKeys": ["a b"]}}, "topologyKey"),
    ({"podLabels": {"team": "a b"}}, "template.labels"),
    ({"serviceAccountName": "Revstore"}, "serviceAccountName"),
    ({"extraVolumes": [{"name": "tmp", "emptyDir": {}}]}, "uplicate"),
    ({"extraVolumeMounts": [{"name": "a", "mountPath": "/a"}]}, "Not found"),
    ({"archive": {"credentialsSecret": "A_B"}}, "secretRef"),
    ({"monitoring": {"labels": {"team": "a b"}}}, "labels"),
    ({"monitoring": {"podMonitor": True}}, "PodMonitor"),
]


@pytest.fixture(params=["current", "released"])
def first_chart(request, tmp_path):
    """The chart that installs the release, which this one then takes over."""
    if request.param == "current":
        return CHART
    unpack(RELEASE, tmp_path, "examples/deploy/chart", "docs/prometheus-alerts.yaml")
    return tmp_path / "examples" / "deploy" / "chart"


def test_no_member_is_forgotten(helm):
    """The deployed list shrinks only after a job has removed the surplus members."""
    helm.run("install", CHART)
    assert helm.sizes() == (3, 3, 3)
    helm.run("upgrade", CHART, "--set=replicas=5")
    assert helm.jobs == [("scale-down", (5, 3, 3)), ("recheck", (5, 5, 5))]
    for _ in range(2):
        shrink = ("upgrade", CHART, "--set=replicas=1")
        helm.run(*shrink, error="pre-upgrade", jobs_succeed=False)
        assert helm.sizes() == (1, 5, 5)
    helm.run("rollback", 2)
    assert helm.sizes() == (5, 5, 5)
    helm.run("rollback", 1)
    assert helm.jobs == [("scale-down", (3, 5, 5)), ("recheck", (3, 3, 3))]

    helm.run("uninstall")
    helm.create_claim("data-revstore-2")
    helm.run("install", CHART, "--set=replicas=1", error="install with replicas=3")
    helm.run("install", CHART)


def test_upgrade_neither_opens_nor_closes_unasked(helm, first_chart):
    """A refusal runs no hook, and --reuse-values keeps a choice."""
    run = partial(helm.run, chooses=False)
    refusal = "choose who can connect"

    def is_closed():
        return bool(helm.get("networkpolicies")["items"])

    run("install", CHART, error=refusal)
    assert helm.get("statefulsets")["items"] == []
    is_current = first_chart == CHART
    run("install", first_chart, chooses=is_current)
    modes = ["--reset-values"]
    if not is_current:
        modes += ["--reuse-values", "--reset-then-reuse-values"]
    for mode in modes:
        run("upgrade", CHART, mode, error=refusal)
        assert (helm.jobs, is_closed()) == ([], True)
    for wanted in (True, False):
        choice = f"--set=networkPolicy.enabled={json.dumps(wanted)}"
        run("upgrade", CHART, "--reuse-values", choice)
        notes = run("upgrade", CHART, "--reuse-values")
        assert (is_closed(), "WARNING" in notes) == (wanted, not wanted)


def test_fixed_values(helm):
    """An upgrade that the members could not follow is refused before its hooks."""
    helm.run("install", CHART, "--set=tls.enabled=true,auth.rootSecret=a")
    assert helm.jobs == [("auth", (3, 3, 3))]
    for values in ("replicas=1", "tls.enabled=true,postgres.url=host=127.0.0.1"):
        helm.run("upgrade", CHART, f"--set={values}", error="cannot change")
        assert helm.sizes() == (3, 3, 3)
    helm.run("upgrade", CHART, "--reuse-values", "--set=backend=rocksdb")


def test_rejected_upgrade_changes_nothing(helm, first_chart, tmp_path):
    """No job runs, and no list shrinks, until the API server accepts all values."""
    helm.run("install", first_chart)
    file = tmp_path / "values.json"
    common = {"replicas": 1}
    for values, error in REJECTED:
        file.write_text(json.dumps(values | common))
        helm.run("upgrade", CHART, f"--values={file}", error=error)
        assert (helm.jobs, helm.sizes()) == ([], (3, 3, 3)), values
    changes = "--set=replicas=1,backend=rocksdb"
    helm.run("upgrade", CHART, "--reuse-values", changes)
    assert helm.sizes() == (1, 1, 1)
    assert helm.get("deployments")["items"] == []


@pytest.mark.parametrize(
    ("installed", "same"), [("1.5Gi", "1536Mi"), ("1000M", "1G"), ("0.1Gi", ".1Gi")]
)
def test_size_is_compared_by_value(helm, installed, same):
    """The API server rewrites a quantity, which must not look like a change."""
    helm.run("install", CHART, f"--set=storage.size={installed},storage.className=a")
    for size in (installed, same):
        helm.run("upgrade", CHART, "--reuse-values", f"--set=storage.size={size}")
    dropped = f"--set=storage.size={installed}"
    helm.run("upgrade", CHART, dropped, error="cannot change storage.className")


@pytest.mark.skipif(shutil.which("kubectl") is None, reason="needs kubectl")
def test_conflict_with_kubectl(helm):
    """Server-side apply would reject the update; the error has a command that helps."""

    def kubectl(*arguments):
        options = (f"--kubeconfig={helm.api.kubeconfig}", f"-n={helm.namespace}")
        run_command("kubectl", *options, f"--cache-dir={helm.path}", *arguments)

    helm.run("install", CHART)
    (manager,) = helm.get("statefulsets/revstore")["metadata"]["managedFields"]
    if manager["operation"] != "Apply":
        pytest.skip("needs Helm 4")
    kubectl("rollout", "restart", "statefulset/revstore")
    for replicas in (5, 3):
        kubectl("scale", "statefulset/revstore", f"--replicas={replicas}")
    output = helm.run("upgrade", CHART, "--set=replicas=1", error="could conflict")
    assert (helm.jobs, helm.sizes()) == ([], (3, 3, 3))
    kubectl(*shlex.split(re.search("run: kubectl (.*)", output)[1]))
    helm.run("upgrade", CHART, "--set=replicas=1")
    assert helm.sizes() == (1, 1, 1)


@pytest.mark.parametrize("had_tls", [False, True])
def test_kept_claims_keep_their_scheme(helm, first_chart, had_tls):
    """Their members would dial the stored URLs, and never form a cluster."""
    same, other = (f"--set=tls.enabled={tls}" for tls in (had_tls, not had_tls))
    helm.run("install", first_chart, same)
    helm.create_claim("data-revstore-1")
    helm.run("uninstall")
    for _ in range(2):
        helm.run("install", CHART, other, error=f"tls.enabled={had_tls}".lower())
    helm.run("install", CHART, same)
    helm.run("uninstall")

    url = helm.url("persistentvolumeclaims/data-revstore-1")
    claim = helm.api.call("DELETE", url)
    claim["metadata"]["finalizers"] = []
    helm.api.call("PUT", url, claim)
    helm.run("install", CHART, other)


def test_scale_down_needs_a_ready_pod(helm):
    """A first install with a pending pod has no leader that could remove it."""

    def set_condition(number, kind, status):
        pod = helm.get(f"pods/revstore-{number}")
        pod["status"]["conditions"] = [{"type": kind, "status": status}]
        helm.api.call("PUT", helm.url(f"pods/revstore-{number}/status"), pod)

    helm.run("install", CHART)
    for number, kind in enumerate(("Ready", "Ready", "PodScheduled")):
        spec = {"containers": [{"name": "a", "image": "a"}]}
        helm.create("pods", f"revstore-{number}", spec=spec)
        set_condition(number, kind, "False")
    helm.run("upgrade", CHART, "--set=replicas=2", error="install it with replicas=2")
    assert (helm.jobs, helm.sizes()) == ([], (3, 3, 3))
    helm.run("upgrade", CHART, "--set=resources.requests.cpu=100m")
    set_condition(0, "Ready", "True")
    helm.run("upgrade", CHART, "--set=replicas=2")


def test_snapshot_claim_must_reach_every_pod(helm):
    """A claim for one node would leave the other pods pending."""

    def snapshot(claim):
        volume = {"persistentVolumeClaim": {"claimName": claim}}
        value = json.dumps({"volume": volume, "path": "etcd.db"})
        return f"--set-json=restoreFrom.snapshot={value}"

    helm.create_claim("single")
    helm.create_claim("shared", "ReadOnlyMany")
    helm.run("install", CHART, snapshot("single"), error="install with replicas=1")
    helm.run("install", CHART, snapshot("single"), "--set=replicas=1")
    helm.run("upgrade", CHART, snapshot("shared"))


def test_notes_warn_about_restoring_without_an_archive(helm):
    """They also say when kept claims take precedence over the source."""
    source = "--set=restoreFrom.url=file:///a"
    notes = helm.run("install", CHART, source)
    assert "every later write is lost" in notes
    assert "has no effect" not in notes
    helm.run("uninstall")
    helm.create_claim("data-revstore-0")
    notes = helm.run("install", CHART, source, "--set=archive.url=file:///b")
    assert "every later write is lost" not in notes
    assert "has no effect" in notes
