"""A deleted namespace's objects come back under a stock Kubernetes API server."""

import pytest

import revstore
from tests.plugins.commands.ctl.servers import ETCD_KIND, start
from tests.support.kubernetes import needs_apiserver, start_apiserver
from tests.support.process import wait_for

pytestmark = [pytest.mark.slow, pytest.mark.soak, needs_apiserver]

NAMESPACES = "/api/v1/namespaces"
MAPS = f"{NAMESPACES}/shop/configmaps"


@pytest.mark.parametrize("kind", ["lmdb", ETCD_KIND])
def test_deleted_namespace_comes_back(kind, cli, tmp_path):
    """From the history, and after a compaction from a backup."""
    with (
        start(kind, tmp_path / "data") as server,
        start_apiserver(tmp_path / "api", [server.url]) as api,
        revstore.connect(server.url) as store,
    ):
        ctl = cli.ctl(server.url)

        def listed():
            items = api.call("GET", f"{MAPS}?resourceVersion=0")["items"]  # Its cache.
            return {(m["metadata"]["uid"], m["data"]["n"]) for m in items}

        def delete_namespace():
            """Do what the namespace controller does."""
            namespace = api.call("DELETE", f"{NAMESPACES}/shop")
            api.call("DELETE", MAPS)
            namespace["spec"]["finalizers"] = []
            api.call("PUT", f"{NAMESPACES}/shop/finalize", namespace)
            api.call("GET", f"{NAMESPACES}/shop", status=404)
            wait_for(lambda: not listed(), "the deletions")

        api.call("POST", NAMESPACES, {"metadata": {"name": "shop"}}, 201)
        for n in map(str, range(150)):
            api.call("POST", MAPS, {"metadata": {"name": n}, "data": {"n": n}}, 201)
        wait_for(lambda: len(listed()) == 150, "the cache")
        wanted, revision = listed(), store.put("mark", "").revision
        ctl.out("snapshot save backup.db")
        for source in (f"--to-revision {revision}", "--from backup.db"):
            delete_namespace()
            if "backup" in source:
                store.compact(store.put("mark", "").revision)
            for keys in ("namespaces/shop --exact", "configmaps/shop/"):
                assert ctl.run(f"revert /registry/{keys} {source} --yes")[0] == 0
            wait_for(lambda: listed() == wanted, "the reverted objects")
            assert len(api.call("GET", MAPS)["items"]) == 150
            assert api.call("GET", f"{NAMESPACES}/shop")["status"]["phase"] == "Active"
