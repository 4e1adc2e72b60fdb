"""Renders the Helm chart, and runs its hooks and pods as local processes."""

from __future__ import annotations

import json
import re
import shutil
import sys
from pathlib import Path
from tempfile import mkdtemp
from urllib.request import ProxyHandler, build_opener

import pytest
import yaml

from tests.support.cluster import free_host
from tests.support.etcd import tool
from tests.support.process import REVSTORE, LoggingProcess, run_command, wait_for
from tests.support.repository import REPOSITORY

CHART = REPOSITORY / "examples" / "deploy" / "chart"
HELM = tool("helm") or shutil.which("helm")

needs_helm = pytest.mark.skipif(HELM is None, reason="needs helm")


def helm(*arguments, values, namespace="test", status=0):
    """Run helm on the chart, without any cluster's configuration.

    Unless the values mention TLS or the network policy, they choose the policy.
    """
    if not values.keys() & {"tls", "networkPolicy"}:
        values = values | {"networkPolicy": {"enabled": True}}
    command = [HELM, *arguments, CHART, f"--namespace={namespace}", "--values=-"]
    env = {"KUBECONFIG": "/dev/null"}
    return run_command(*command, input=json.dumps(values), env=env, status=status)


def render(values, namespace="test", name="revstore"):
    text = helm("template", name, values=values, namespace=namespace)
    return [item for item in yaml.safe_load_all(text) if item]


def hook_annotation(item, suffix=""):
    return item["metadata"].get("annotations", {}).get(f"helm.sh/hook{suffix}", "")


class Release:
    """Plays Helm, the StatefulSet controller and the kubelet."""

    def __init__(self, path, namespace="test"):
        self.path = path
        self.namespace = namespace
        self.domain = f"revstore-peers.{namespace}.svc"
        self.hosts = [free_host() for _ in range(5)]
        self.values = {}
        self.pods = {}
        self.pending = set()
        """The pods that no node has room for."""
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
        """Return the directory with the keys of a Secret, or of a mounted ConfigMap."""
        return self.path / "secrets" / name

    def write_secret(self, name, content):
        """Set some keys as the kubelet does: it writes a new directory, and swaps a link."""
        directory = self.secret(name)
        directory.mkdir(parents=True, exist_ok=True)
        version = Path(mkdtemp(prefix="..", dir=directory))
        current, staged = directory / "..data", directory / "..data_tmp"
        former = current.resolve() if current.exists() else None
        if former:
            shutil.copytree(former, version, dirs_exist_ok=True)
        for key, value in content.items():
            (version / key).write_bytes(value)
        staged.symlink_to(version.name)
        staged.replace(current)
        for key in content:
            if not (directory / key).is_symlink():
                (directory / key).symlink_to(f"..data/{key}")
        if former:
            shutil.rmtree(former)

    def claim(self, name):
        """Return the directory of a claim that is not a member's."""
        directory = self.path / "claims" / name
        directory.mkdir(parents=True, exist_ok=True)
        return directory

    def render(self, **changes):
        return render(self.values | changes, self.namespace)

    def apply(self, **values):
        """Install or upgrade, and wait for the rollout."""
        event = "upgrade" if self.pods else "install"
        self.values |= values
        objects = self.render()
        self.run_hooks(objects, f"pre-{event}")
        self.publish(item for item in objects if not hook_annotation(item))
        (stateful,) = (item for item in objects if item["kind"] == "StatefulSet")
        self.roll_out(stateful)
        self.run_hooks(objects, f"post-{event}")

    def scale(self, stateful):
        """Stop a StatefulSet's surplus pods, and start its missing ones."""
        wanted = set(range(stateful["spec"]["replicas"])) - self.pending
        for number in self.pods.keys() - wanted:
            self.pods.pop(number).kill()
        for number in wanted - self.pods.keys():
            self._specs[number] = stateful["spec"]["template"]["spec"]
            self._start(number)

    def roll_out(self, stateful):
        """Scale, replace the outdated pods one at a time, and wait until all are ready."""
        self.scale(stateful)
        self.wait_ready()
        spec = stateful["spec"]["template"]["spec"]
        for number in sorted(self.pods, reverse=True):
            if self._specs[number] != spec:
                self._specs[number] = spec
                self.restart(number)
                self.wait_ready()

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

        wait_for(poll, f"the pods in {self.path}", 90, poll_s=0.2)

    def passes(self, number, probe):
        (container,) = self._specs[number]["containers"]
        request = container[f"{probe}Probe"]["httpGet"]
        ports = {port["name"]: port["containerPort"] for port in container["ports"]}
        return self._get(number, ports[request["port"]], request["path"]) is not None

    def metric(self, name):
        """Return the values of a metric's series on all pods."""
        pages = "".join(self._get(number, 2381, "/metrics") for number in self.pods)
        return list(map(float, re.findall(rf"(?m)^{name}\b.* (\S+)$", pages)))

    def _get(self, number, port, path):
        url = f"http://{self.hosts[number]}:{port}{path}"
        try:
            with build_opener(ProxyHandler({})).open(url, timeout=10) as response:
                return response.read().decode()
        except OSError as error:
            getattr(error, "close", bool)()
            return None

    def publish(self, objects):
        """Create or replace the ConfigMaps among some objects."""
        for item in objects:
            if item["kind"] == "ConfigMap":
                self._config_maps[item["metadata"]["name"]] = item["data"]

    def run_hooks(self, objects, event):
        hooks = [item for item in objects if event in hook_annotation(item)]
        for hook in sorted(hooks, key=lambda item: hook_annotation(item, "-weight")):
            if hook["kind"] == "ConfigMap":
                self.publish([hook])
                continue
            job = self.run_job(hook)
            assert job.returncode == 0, job.run_log_text

    def run_job(self, job):
        """Run a Job's pod once, and return the process after it has exited."""
        spec = job["spec"]["template"]["spec"]
        with self._spawn(spec, job["metadata"]["name"], 0) as process:
            self.wait(lambda: process.returncode is not None)
        return process

    def _start(self, number):
        self.pods[number] = self._spawn(
            self._specs[number], f"revstore-{number}", number
        )

    def _environment(self, container, name, number):
        env = {}
        for source in container.get("envFrom") or ():
            if "secretRef" in source:
                keys = (self.secret(source["secretRef"]["name"]) / "..data").iterdir()
                env |= {key.name: key.read_text() for key in keys}
                continue
            reference = source["configMapRef"]
            if reference["name"] in self._config_maps or not reference.get("optional"):
                env |= self._config_maps[reference["name"]]
        fields = {
            "metadata.name": name,
            "metadata.annotations['force-new-cluster']": self.forced.get(number, ""),
        }
        for item in container.get("env", ()):
            if "value" in item:
                value = item["value"]
            elif key := item["valueFrom"].get("secretKeyRef"):
                value = (self.secret(key["name"]) / key["key"]).read_text()
            else:
                value = fields[item["valueFrom"]["fieldRef"]["fieldPath"]]
            env[item["name"]] = value
        return env

    def _project(self, volume):
        """Return a directory with links to the keys that a projected volume selects."""
        directory = Path(mkdtemp(prefix=volume["name"], dir=self.path))
        for source in volume["projected"]["sources"]:
            (selection,) = source.values()
            for item in selection["items"]:
                key = self.secret(selection["name"]) / item["key"]
                (directory / item["path"]).symlink_to(key)
        return directory

    def _spawn(self, spec, name, number):
        (container,) = spec["containers"]
        env = self._environment(container, name, number)
        volumes = {"data": self.path / "volumes" / str(number)}
        for volume in spec.get("volumes", ()):
            if "secret" in volume:
                volumes[volume["name"]] = self.secret(volume["secret"]["secretName"])
            elif "projected" in volume:
                volumes[volume["name"]] = self._project(volume)
            elif claim := volume.get("persistentVolumeClaim"):
                volumes[volume["name"]] = self.claim(claim["claimName"])

        def localize(text):
            text = re.sub(r"\$\((\w+)\)", lambda match: env[match[1]], text)
            text = re.sub(
                rf"revstore-(\d)\.{self.domain}", lambda m: self.hosts[int(m[1])], text
            )
            for mount in container.get("volumeMounts", ()):
                if mount["name"] in volumes:
                    text = text.replace(mount["mountPath"], str(volumes[mount["name"]]))
            text = text.replace(f"//revstore.{self.namespace}.svc", "//0.0.0.0")
            return text.replace("0.0.0.0", self.hosts[number])

        program, *arguments = container.get("command", ["revstore"]) + container["args"]
        program = {"revstore": REVSTORE, "python": sys.executable}[program]
        process = LoggingProcess(
            [program, *map(localize, arguments)],
            self.path / f"{name}.log",
            {key: localize(value) for key, value in env.items()},
        )
        process.spawn()
        return process
