"""Renders the Helm chart, and runs its hooks and pods as local processes."""

from __future__ import annotations

import json
import re
import shutil
import sys
from urllib.request import ProxyHandler, build_opener

import pytest
import yaml

from tests.support.cluster import free_host
from tests.support.etcd import tool
from tests.support.process import REVSTORE, LoggingProcess, run_command, wait_for
from tests.support.repository import REPOSITORY

CHART = REPOSITORY / "examples" / "deploy" / "chart"
HELM = tool("helm") or shutil.which("helm")
DOMAIN = "revstore-peers.test.svc"

needs_helm = pytest.mark.skipif(HELM is None, reason="needs helm")


def helm(*arguments, values, status=0):
    """Run helm on the chart, without any cluster's configuration."""
    command = [HELM, *arguments, CHART, "--namespace=test", "--values=-"]
    env = {"KUBECONFIG": "/dev/null"}
    return run_command(*command, input=json.dumps(values), env=env, status=status)


def render(values):
    text = helm("template", "revstore", values=values)
    return [item for item in yaml.safe_load_all(text) if item]


def hook_annotation(item, suffix=""):
    return item["metadata"].get("annotations", {}).get(f"helm.sh/hook{suffix}", "")


class Release:
    """Plays Helm, the StatefulSet controller and the kubelet."""

    def __init__(self, path):
        self.path = path
        self.hosts = [free_host() for _ in range(5)]
        self.values = {}
        self.pods = {}
        self.forced = {}
        """The annotation force-new-cluster, by pod."""
        self.exits = []
        """The statuses of the containers that have stopped by themselves."""
        self._specs = {}
        self._config_maps = {}

    def close(self):
        for pod in self.pods.values():
            pod.kill()

    def secret(self, name):
        """Return the directory with a Secret's keys."""
        directory = self.path / "secrets" / name
        directory.mkdir(parents=True, exist_ok=True)
        return directory

    def apply(self, **values):
        """Install or upgrade, and wait for the rollout."""
        event = "upgrade" if self.pods else "install"
        self.values |= values
        objects = render(self.values)
        self.run_hooks(objects, f"pre-{event}")
        self.publish(item for item in objects if not hook_annotation(item))
        (stateful,) = (o["spec"] for o in objects if o["kind"] == "StatefulSet")
        wanted = range(stateful["replicas"])
        spec = stateful["template"]["spec"]
        for number in self.pods.keys() - wanted:
            self.pods.pop(number).kill()
        for number in wanted - self.pods.keys():
            self._specs[number] = spec
            self._start(number)
        self.wait_ready()
        for number in reversed(wanted):
            if self._specs[number] != spec:
                self._specs[number] = spec
                self.restart(number)
                self.wait_ready()
        self.run_hooks(objects, f"post-{event}")

    def uninstall(self):
        """Stop all pods, and delete all volumes."""
        while self.pods:
            assert self.pods.popitem()[1].stop() == 0
        shutil.rmtree(self.path / "volumes")

    def restart(self, number):
        assert self.pods[number].stop() == 0
        self._start(number)

    def lose_volumes(self, *numbers):
        for number in numbers:
            self.pods[number].kill()
        for number in numbers:
            shutil.rmtree(self.path / "volumes" / str(number))
            self._start(number)

    def wait_ready(self):
        self.wait(lambda: all(self.passes(n, "readiness") for n in self.pods))
        for number in self.pods:
            assert self.passes(number, "startup")
            assert self.passes(number, "liveness")

    def wait(self, condition):
        """Wait for a condition, and meanwhile restart the containers that exit."""

        def poll():
            for number, pod in self.pods.items():
                if pod.returncode is not None:
                    self.exits.append(pod.returncode)
                    assert pod.returncode == 0, pod.run_log_text[-2000:]
                    self._start(number)
            return condition()

        wait_for(poll, f"the pods in {self.path}", 90, poll_s=0.5)

    def passes(self, number, probe):
        (container,) = self._specs[number]["containers"]
        request = container[f"{probe}Probe"]["httpGet"]
        ports = {port["name"]: port["containerPort"] for port in container["ports"]}
        url = f"http://{self.hosts[number]}:{ports[request['port']]}{request['path']}"
        try:
            with build_opener(ProxyHandler({})).open(url, timeout=10):
                return True
        except OSError as error:
            getattr(error, "close", bool)()
            return False

    def publish(self, objects):
        """Create or replace the ConfigMaps among some objects."""
        for item in objects:
            if item["kind"] == "ConfigMap":
                self._config_maps[item["metadata"]["name"]] = item["data"]

    def run_hooks(self, objects, event):
        hooks = [item for item in objects if event in hook_annotation(item)]
        for hook in sorted(hooks, key=lambda item: hook_annotation(item, "-weight")):
            name = hook["metadata"]["name"]
            if hook["kind"] == "ConfigMap":
                self.publish([hook])
                continue
            with self._spawn(hook["spec"]["template"]["spec"], name, 0) as job:
                self.wait(lambda: job.returncode is not None)
                assert job.returncode == 0, job.run_log_text

    def _start(self, number):
        self.pods[number] = self._spawn(
            self._specs[number], f"revstore-{number}", number
        )

    def _environment(self, container, name, number):
        env = {}
        for source in container.get("envFrom") or ():
            reference = source["configMapRef"]
            if reference["name"] in self._config_maps or not reference.get("optional"):
                env |= self._config_maps[reference["name"]]
        fields = {
            "metadata.name": name,
            "metadata.annotations['force-new-cluster']": self.forced.get(number, ""),
        }
        for item in container["env"]:
            if "value" in item:
                value = item["value"]
            elif key := item["valueFrom"].get("secretKeyRef"):
                value = (self.secret(key["name"]) / key["key"]).read_text()
            else:
                value = fields[item["valueFrom"]["fieldRef"]["fieldPath"]]
            env[item["name"]] = value
        return env

    def _spawn(self, spec, name, number):
        (container,) = spec["containers"]
        env = self._environment(container, name, number)
        volumes = {"data": self.path / "volumes" / str(number)}
        for volume in spec.get("volumes", ()):
            if "secret" in volume:
                volumes[volume["name"]] = self.secret(volume["secret"]["secretName"])

        def localize(text):
            text = re.sub(r"\$\((\w+)\)", lambda match: env[match[1]], text)
            text = re.sub(
                rf"revstore-(\d)\.{DOMAIN}", lambda m: self.hosts[int(m[1])], text
            )
            for mount in container.get("volumeMounts", ()):
                if mount["name"] in volumes:
                    text = text.replace(mount["mountPath"], str(volumes[mount["name"]]))
            return re.sub(r"0\.0\.0\.0|revstore\.test\.svc", self.hosts[number], text)

        program, *arguments = container.get("command", ["revstore"]) + container["args"]
        program = {"revstore": REVSTORE, "python": sys.executable}[program]
        process = LoggingProcess(
            [program, *map(localize, arguments)],
            self.path / f"{name}.log",
            {key: localize(value) for key, value in env.items()},
        )
        process.spawn()
        return process
