"""The stock Kubernetes API server, on a member that has kubeadm's flags."""

from __future__ import annotations

import json
from contextlib import closing
from pathlib import Path
from typing import Any
from urllib.request import ProxyHandler, build_opener

import pytest

from tests.support.etcd import free_ports, needs_tools, tool
from tests.support.kubernetes import ApiServer, needs_apiserver, start_apiserver
from tests.support.process import run_command
from tests.support.server import start_server
from tests.support.tls.certificates import make_identity

pytestmark = [
    pytest.mark.slow,
    pytest.mark.soak,
    needs_apiserver,
    needs_tools,
    pytest.mark.timeout(900),
]

MAPS = "/api/v1/namespaces/test/configmaps"
COUNT = 25


def config_map(name: str, value: str = "1", **metadata: str) -> dict[str, Any]:
    return {"metadata": {"name": name, **metadata}, "data": {"value": value}}


def version_of(resource: dict[str, Any]) -> str:
    return str(resource["metadata"]["resourceVersion"])


def list_in_pages(api: ApiServer, query: str = "") -> list[str]:
    page = api.call("GET", f"{MAPS}?limit=10{query}")
    items = page["items"]
    while token := page["metadata"].get("continue"):
        page = api.call("GET", f"{MAPS}?limit=10&continue={token}")
        items += page["items"]
    return [item["metadata"]["name"] for item in items]


def total(metrics: str, name: str) -> float:
    samples = [line for line in metrics.splitlines() if line.startswith(name)]
    return sum(float(sample.split()[-1]) for sample in samples)


def test_api_server(tmp_path: Path, long_run: bool) -> None:
    """Objects, conflicts, lists and watches work, also across a crash of the store."""
    if not long_run:
        pytest.skip("needs --long")
    ca = make_identity(tmp_path, ca=True)
    member = ca.issue("127.0.0.1", "localhost", usages=["server", "client"])
    client = ca.issue(common_name="kube-apiserver-etcd-client", usages=["client"])
    client_port, peer_port, probe_port = free_ports(3)
    url, peer_url = (f"https://127.0.0.1:{port}" for port in (client_port, peer_port))
    flags = {
        "name": "cp1",
        "listen_client_urls": url,
        "advertise_client_urls": url,
        "listen_metrics_urls": f"http://127.0.0.1:{probe_port}",
        "listen_peer_urls": peer_url,
        "initial_advertise_peer_urls": peer_url,
        "initial_cluster": f"cp1={peer_url}",
        "feature_gates": "InitialCorruptCheck=true",
        "snapshot_count": 10000,
        "watch_progress_notify_interval": "5s",
    }
    for prefix in ("", "peer_"):
        flags[f"{prefix}cert_file"], flags[f"{prefix}key_file"] = member.pair
        flags[f"{prefix}trusted_ca_file"] = ca.crt
        flags[f"{prefix}client_cert_auth"] = "true"
    tls = {
        "etcd_cafile": ca.crt,
        "etcd_certfile": client.crt,
        "etcd_keyfile": client.key,
    }
    etcdctl = [tool("etcdctl"), f"--endpoints={url}", "--command-timeout=60s"]
    etcdctl += [f"--cacert={ca.crt}", f"--cert={client.crt}", f"--key={client.key}"]

    with (
        start_server("lmdb", tmp_path / "data", **flags) as store,
        start_apiserver(tmp_path / "api", [url], **tls) as api,
    ):
        for probe in ("livez", "readyz"):
            opener = build_opener(ProxyHandler({}))
            with opener.open(f"http://127.0.0.1:{probe_port}/{probe}") as response:
                assert response.status == 200
        api.call("POST", "/api/v1/namespaces", {"metadata": {"name": "test"}}, 201)
        names = [f"map-{number:02}" for number in range(COUNT)]
        created = [api.call("POST", MAPS, config_map(name), 201) for name in names]
        api.call("POST", MAPS, config_map(names[0]), 409)
        assert list_in_pages(api) == names

        before = version_of(created[-1])
        with closing(
            api.open("GET", f"{MAPS}?watch=1&resourceVersion={before}")
        ) as watch:
            update = config_map(names[0], "2", resourceVersion=version_of(created[0]))
            api.call("PUT", f"{MAPS}/{names[0]}", update)
            api.call("PUT", f"{MAPS}/{names[0]}", update, 409)
            api.call("DELETE", f"{MAPS}/{names[1]}")
            events = [json.loads(watch.readline()) for _ in range(2)]
        assert [event["type"] for event in events] == ["MODIFIED", "DELETED"]
        exact = f"&resourceVersion={before}&resourceVersionMatch=Exact"
        assert list_in_pages(api, exact) == names
        with opener.open(f"http://127.0.0.1:{probe_port}/metrics") as response:
            metrics = response.read().decode()
        declines = total(metrics, "revstore_kernel_declines_total")
        assert declines < total(metrics, "grpc_server_handled") / 100

        store.restart(kill=True)
        api.wait_ready()
        assert api.call("GET", f"{MAPS}/{names[0]}")["data"] == {"value": "2"}
        with closing(
            api.open(
                "GET",
                f"{MAPS}?watch=1&resourceVersion={version_of(events[1]['object'])}",
            )
        ) as watch:
            api.call("POST", MAPS, config_map(names[1]), 201)
            assert json.loads(watch.readline())["type"] == "ADDED"
        assert list_in_pages(api) == names
        prefix = "/registry/configmaps/test/"
        stored = run_command(*etcdctl, "get", "--prefix", "--keys-only", prefix)
        assert stored.split() == [prefix + name for name in names]
    assert '"level":"error"' not in store.log_text
    assert "rejected connection" not in store.log_text
