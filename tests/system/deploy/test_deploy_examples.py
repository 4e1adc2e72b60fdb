"""The files in ``examples/deploy`` start real servers, moved to free local ports."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import sys
import tomllib
from contextlib import ExitStack, contextmanager
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

import pytest
import yaml

from revstore_member.server.config.load import load_config
from revstore_member.server.config.parser import parse_flags
from tests.support.etcd import free_ports, tool
from tests.support.process import run_command, wait_for
from tests.support.repository import REPOSITORY

VALIDATOR = tool("kubernetes-validate") or shutil.which("kubernetes-validate")
DEPLOY = REPOSITORY / "examples" / "deploy"
PORTS = ("2379", "2380", "2381")


def localize(text, ports):
    """Move the standard ports to free ones on the loopback address."""
    moved = dict(zip(PORTS, map(str, ports), strict=True))
    text = re.sub(r"(?<=:)23(79|80|81)\b", lambda match: moved[match[0]], text)
    return text.replace("0.0.0.0", "127.0.0.1")


@contextmanager
def running(directory, arguments):
    directory.mkdir(exist_ok=True)
    arguments = [
        word.replace("/var/lib/revstore", str(directory)) for word in arguments
    ]
    command = [sys.executable, "-m", "revstore", *arguments]
    with subprocess.Popen(command, cwd=directory) as process:
        try:
            yield process
        finally:
            process.kill()


def wait_for_probe(process, port, path):
    def probe():
        assert process.poll() is None
        try:
            opener = build_opener(ProxyHandler({}))
            with opener.open(f"http://127.0.0.1:{port}{path}", timeout=30):
                return True
        except OSError as error:
            getattr(error, "close", bool)()
            return False

    wait_for(probe, path)


def test_configuration_has_no_warnings(cli):
    """``config check`` accepts the file as it is shipped."""
    assert cli.out(f"config check {DEPLOY / 'server.toml'}").endswith(": ok\n")


def test_commented_settings_are_valid(cli, tmp_path):
    """Switching on every commented line gives a valid cluster member with TLS."""
    text = re.sub(r"(?m)^#(?=\S)", "", (DEPLOY / "server.toml").read_text())
    text = re.sub(r"http://127.0.0.1:(2379|2380)", r"https://10.0.0.1:\1", text)
    (tmp_path / "all.toml").write_text(text)
    shown = json.loads(cli.out("config show --json --config all.toml"))
    assert shown["peer-client-cert-auth"]["value"]
    assert shown["backend.lmdb.readers_max"]["value"] == 4096


@pytest.mark.slow
def test_configuration_runs_in_an_empty_folder(tmp_path):
    """The server becomes ready, and writes only below the working directory."""
    ports = free_ports(3)
    text = localize((DEPLOY / "server.toml").read_text(), ports)
    (tmp_path / "server.toml").write_text(text)
    with running(tmp_path, ["serve", "--config", "server.toml"]) as server:
        wait_for_probe(server, ports[0], "/readyz")
    assert {path.name for path in tmp_path.iterdir()} == {"data", "server.toml"}


@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("systemd-analyze"), reason="needs systemd-analyze")
def test_systemd_accepts_the_unit(tmp_path):
    """``systemd-analyze verify`` has no complaint about the unit."""
    text = (DEPLOY / "revstore.service").read_text()
    unit = tmp_path / "revstore.service"
    unit.write_text(text.replace("/opt/revstore/bin", str(Path(sys.executable).parent)))
    result = subprocess.run(
        ["systemd-analyze", "verify", unit], capture_output=True, text=True, check=True
    )
    assert "revstore.service" not in result.stderr


def test_unit_can_write_the_manuals_paths():
    """ProtectSystem=strict leaves writable only what the unit lists."""
    unit = (DEPLOY / "revstore.service").read_text()
    roots = {
        "StateDirectory": "/var/lib",
        "LogsDirectory": "/var/log",
        "ReadWritePaths": "/",
    }
    writable = [
        Path(root, name)
        for setting, root in roots.items()
        for name in re.findall(rf"(?m)^{setting}=-?(\S+)$", unit)
    ]
    pages = [*(DEPLOY.parents[1] / "docs").glob("*.md"), DEPLOY / "server.toml"]
    text = "".join(page.read_text() for page in pages)
    paths = set(re.findall(r"/var/\w+/revstore\b[\w./]*", text))
    assert "/var/log/revstore/audit.log" in paths
    assert {p for p in paths if not any(map(Path(p).is_relative_to, writable))} == set()


@pytest.mark.slow
def test_image_command_passes_its_health_check(tmp_path):
    """The Dockerfile's command starts a server that its health check accepts."""
    ports = free_ports(3)
    text = localize((DEPLOY / "Dockerfile").read_text().replace("\\\n", ""), ports)
    health, command = map(json.loads, re.findall(r"CMD (\[.*\])", text))
    peer = f"http://127.0.0.1:{ports[1]}"
    command += [f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}"]
    with running(tmp_path, command) as server:
        wait_for_probe(server, ports[2], "/readyz")
        run_command(sys.executable, *health[1:], env={})


def test_image_context_has_what_the_wheel_is_built_from():
    """The ignore file admits every path that the wheel's settings name."""
    ignored = (DEPLOY / "Dockerfile.dockerignore").read_text()
    settings = tomllib.loads((DEPLOY.parents[1] / "pyproject.toml").read_text())
    wheel = settings["tool"]["hatch"]["build"]["targets"]["wheel"]
    needed = [settings["project"]["readme"], wheel["hooks"]["custom"]["path"]]
    needed += [*wheel["packages"], *wheel["force-include"]]
    admitted = set(re.findall(r"(?m)^!(.*)", ignored))
    assert {path.split("/")[0] for path in needed} - admitted == set()


def container():
    documents = yaml.safe_load_all((DEPLOY / "statefulset.yaml").read_text())
    (stateful,) = (item for item in documents if item["kind"] == "StatefulSet")
    return stateful["spec"]["template"]["spec"]["containers"][0]


def pod_arguments(number):
    """Expand ``$(NAME)`` as the kubelet does."""
    fields = {"metadata.name": f"revstore-{number}", "metadata.namespace": "test"}
    values = {}

    def expand(text):
        return re.sub(r"\$\((\w+)\)", lambda match: values[match[1]], text)

    for item in container()["env"]:
        field = item.get("valueFrom", {}).get("fieldRef", {}).get("fieldPath")
        values[item["name"]] = fields[field] if field else expand(item["value"])
    return list(map(expand, container()["args"]))


@pytest.mark.parametrize("number", range(3))
def test_pod_arguments_are_valid(number):
    """Each pod finds itself among three members, without warnings."""
    loaded = load_config(parse_flags(pod_arguments(number)[1:]), {})
    assert (len(loaded.config.initial_cluster), loaded.warnings) == (3, [])


@pytest.mark.long
@pytest.mark.slow
def test_pods_form_a_cluster_and_pass_their_probes(tmp_path):
    """Three processes with the pods' arguments answer every probe."""
    free = free_ports(9)
    ports = [free[index::3] for index in range(3)]

    def resolve(match):
        return f"127.0.0.1:{ports[int(match[1])][PORTS.index(match[2])]}"

    spec = container()
    named = {port["name"]: str(port["containerPort"]) for port in spec["ports"]}
    with ExitStack() as stack:
        pods = []
        for number in range(3):
            text = "\n".join(pod_arguments(number))
            text = re.sub(
                r"revstore-(\d)\.revstore-peers\.test\.svc:(\d+)", resolve, text
            )
            arguments = localize(text, ports[number]).split("\n")
            pods.append(stack.enter_context(running(tmp_path / str(number), arguments)))
        for pod, own in zip(pods, ports, strict=True):
            for kind in ("startupProbe", "livenessProbe", "readinessProbe"):
                request = spec[kind]["httpGet"]
                port = own[PORTS.index(named[request["port"]])]
                wait_for_probe(pod, port, request["path"])


@pytest.mark.slow
@pytest.mark.skipif(VALIDATOR is None, reason="needs kubernetes-validate")
def test_manifest_matches_the_schemas():
    """Every object is valid, with no unknown fields."""
    run_command(VALIDATOR, "--strict", DEPLOY / "statefulset.yaml")
