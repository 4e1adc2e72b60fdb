"""A new release is closed to other pods, and no upgrade closes one unasked."""

from __future__ import annotations

import shutil
import subprocess
import sys

import pytest
import yaml

from tests.support.chart import CHART, HELM, helm, hook_annotation, needs_helm, render
from tests.support.process import run_command

pytestmark = [pytest.mark.slow, needs_helm]

MEMBER = {
    "app.kubernetes.io/name": "revstore",
    "app.kubernetes.io/instance": "revstore",
}
CLIENT = {"revstore-client": "true"}
LISTED = {"clients": [{"podSelector": {"matchLabels": {"app": "shop"}}}]}
CHOICE = "networkPolicy.enabled=false"


def of_kind(objects, kind):
    return [item for item in objects if item["kind"] == kind]


def open_ports(objects, labels):
    """Return the members' ports that a pod of their namespace can reach."""

    def selects(selector, labels):
        return selector["matchLabels"].items() <= labels.items()

    (stateful,) = of_kind(objects, "StatefulSet")
    (policy,) = of_kind(objects, "NetworkPolicy")
    member = stateful["spec"]["template"]["metadata"]["labels"]
    assert selects(policy["spec"]["podSelector"], member)
    ports = set()
    for rule in policy["spec"]["ingress"]:
        sources = rule.get("from", ())
        assert all(source.keys() == {"podSelector"} for source in sources)
        if not sources or any(selects(s["podSelector"], labels) for s in sources):
            ports |= {port["port"] for port in rule["ports"]}
    return ports


@pytest.mark.parametrize("example", ["chart", "statefulset.yaml"])
def test_new_install_is_closed(example):
    """Its own pods reach every port, and a stranger only the metrics."""
    if example == "chart":
        objects = render({})
    else:
        objects = list(yaml.safe_load_all((CHART.parent / example).read_text()))
    assert open_ports(objects, {"app": "shop"}) == {2381}
    assert open_ports(objects, CLIENT) == {2379, 2381}
    for owner in of_kind(objects, "StatefulSet") + of_kind(objects, "Job"):
        labels = owner["spec"]["template"]["metadata"]["labels"]
        assert open_ports(objects, labels) == {2379, 2380, 2381}


def test_listed_clients_and_other_releases():
    """A listed client gets no peer port, and another release's member gets nothing."""
    objects = render({"networkPolicy": LISTED})
    assert open_ports(objects, {"app": "shop"}) == {2379, 2381}
    assert open_ports(objects, MEMBER | {"app.kubernetes.io/instance": "b"}) == {2381}


@pytest.mark.parametrize(
    ("values", "has_policy"),
    [
        ({"networkPolicy": {"enabled": True}}, True),
        ({"networkPolicy": {"enabled": False}}, False),
        ({"networkPolicy": LISTED}, True),
        ({"tls": {"enabled": True}}, False),
        ({"tls": {"enabled": True}, "networkPolicy": {"enabled": True}}, True),
    ],
)
def test_upgrade_with_a_choice(values, has_policy):
    """It needs no check, and neither does a release that requires certificates."""
    text = helm("template", "revstore", "--is-upgrade", values=values)
    assert ("kind: NetworkPolicy" in text) == has_policy
    assert "revstore-clients" not in {i["metadata"]["name"] for i in render(values)}


@pytest.mark.parametrize("reuses_values", [False, True])
def test_upgrade_without_a_choice_is_refused(tmp_path, reuses_values):
    """With --reuse-values, the chart sees an older chart's defaults."""
    chart = shutil.copytree(CHART, tmp_path / "chart")
    if reuses_values:
        values = yaml.safe_load((chart / "values.yaml").read_text())
        del values["networkPolicy"]
        (chart / "values.yaml").write_text(yaml.safe_dump(values))
    command = [HELM, "template", "revstore", chart, "--is-upgrade"]
    env = {"KUBECONFIG": "/dev/null"}
    result = subprocess.run(command, env=env, capture_output=True, text=True)
    assert result.returncode == 1
    assert CHOICE in result.stderr
    assert run_command(*command, "--set=networkPolicy.enabled=true", env=env)


@pytest.mark.parametrize("postgres", [{}, {"url": "host=127.0.0.1 port=9"}])
@pytest.mark.parametrize(
    ("installed", "is_refused"),
    [
        (None, False),
        ({}, False),
        ({"enabled": True}, False),
        ({"enabled": False}, True),
        (LISTED, True),
    ],
)
def test_sync_of_rendered_manifests(postgres, installed, is_refused):
    """Argo CD runs the upgrade hooks at every sync, and the first one checks."""
    objects = render({"postgres": postgres}, name="my-db")
    hooks = [item for item in objects if "pre-upgrade" in hook_annotation(item)]
    first = min(hooks, key=lambda item: int(hook_annotation(item, "-weight")))
    pod = first["spec"]["template"]["spec"]
    (container,) = pod["containers"]
    assert pod["enableServiceLinks"]
    env = {}
    if installed is not None:
        existing = render(
            {"postgres": postgres, "networkPolicy": installed}, name="my-db"
        )
        env["MY_DB_REVSTORE_SERVICE_HOST"] = "10.0.0.1"
        (source,) = container["envFrom"]
        for item in of_kind(existing, "ConfigMap"):
            if item["metadata"]["name"] == source["configMapRef"]["name"]:
                env |= item["data"]
    command = [sys.executable, *container["command"][1:], *container["args"]]
    result = subprocess.run(command, env=env, capture_output=True, text=True)
    assert (result.returncode, CHOICE in result.stderr) == (is_refused, is_refused)
