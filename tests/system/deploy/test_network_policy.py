"""Nothing is installed or upgraded until the user has chosen who can connect."""

from __future__ import annotations

import re
import shutil
import subprocess

import pytest
import yaml

from tests.support.chart import CHART, HELM, needs_helm, render
from tests.support.chart import helm as run_helm
from tests.support.kubernetes import needs_apiserver
from tests.support.process import run_command

pytestmark = [pytest.mark.slow, needs_helm]

MEMBER = {
    "app.kubernetes.io/name": "revstore",
    "app.kubernetes.io/instance": "revstore",
}
CLIENT = {"revstore-client": "true"}
LISTED = {"clients": [{"podSelector": {"matchLabels": {"app": "shop"}}}]}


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
def test_policy_keeps_strangers_out(example):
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
def test_each_choice(values, has_policy):
    """An installation and an upgrade render the same policy."""
    for flags in ((), ("--is-upgrade",)):
        text = run_helm("template", "revstore", *flags, values=values)
        assert ("kind: NetworkPolicy" in text) == has_policy


@pytest.mark.parametrize("flags", [(), ("--is-upgrade",), ("--no-hooks",)])
@pytest.mark.parametrize("reuses_values", [False, True])
def test_nothing_renders_without_a_choice(tmp_path, reuses_values, flags):
    """Each choice that the error names works, also over an older chart's defaults."""
    chart = shutil.copytree(CHART, tmp_path / "chart")
    if reuses_values:
        values = yaml.safe_load((chart / "values.yaml").read_text())
        del values["networkPolicy"]
        (chart / "values.yaml").write_text(yaml.safe_dump(values))
    command = [HELM, "template", "revstore", chart, *flags]
    env = {"KUBECONFIG": "/dev/null"}
    result = subprocess.run(command, env=env, capture_output=True, text=True)
    assert (result.returncode, result.stdout) == (1, "")
    choices = re.findall(r"(?m)^ +(\S+=\w+):", result.stderr)
    assert len(choices) == 3
    for choice in choices:
        assert "kind: StatefulSet" in run_command(*command, f"--set={choice}", env=env)


@pytest.mark.long
@needs_apiserver
@pytest.mark.timeout(600)
def test_plain_statefulset_needs_a_choice(helm):
    """The API server refuses it with the advice, and accepts it once that is followed."""
    text = (CHART.parent / "statefulset.yaml").read_text()
    (stateful,) = of_kind(yaml.safe_load_all(text), "StatefulSet")
    refusal = helm.api.call("POST", helm.url("statefulsets"), stateful, 422)
    assert "replace this text with 'checked'" in refusal["message"]
    stateful["metadata"]["labels"]["network-policies-enforced"] = "checked"
    helm.api.call("POST", helm.url("statefulsets"), stateful, 201)
