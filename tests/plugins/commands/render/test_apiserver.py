"""Everything that a stock API server stores renders as the server itself returns it."""

import sys
from contextlib import closing
from functools import cache
from pathlib import Path

import pytest
import yaml

import revstore
from revstore.hookspecs import ProposedWrite
from revstore_commands.ctl.rendering import render
from revstore_commands.render.kubernetes.checks import check
from tests.support.kubernetes import needs_apiserver, start_apiserver
from tests.support.process import wait_for
from tests.support.server import start_server

pytestmark = [
    pytest.mark.slow,
    pytest.mark.soak,
    needs_apiserver,
    pytest.mark.timeout(900),
]

WORKLOADS = yaml.safe_load(Path(__file__).with_name("workloads.yaml").read_text())
UNSERVED_KINDS = {"RangeAllocation"}
"""The server's own records, which have no URL to compare with."""


def make_url_finder(api):
    """Return a function from an object to the URL of its collection."""

    @cache
    def resources(root):
        listed = api.call("GET", root)["resources"]
        return {each["kind"]: each for each in listed if "/" not in each["name"]}

    def find(document):
        version = document["apiVersion"]
        root = f"/apis/{version}" if "/" in version else f"/api/{version}"
        resource = resources(root)[document["kind"]]
        if resource["namespaced"]:
            root += f"/namespaces/{document['metadata'].get('namespace', 'shop')}"
        return f"{root}/{resource['name']}"

    return find


def is_served(api, url):
    with closing(api.open("GET", url)) as response:
        return response.status == 200 or None


def create_workloads(api, find):
    api.call("POST", "/api/v1/namespaces", {"metadata": {"name": "shop"}}, 201)
    for document in WORKLOADS:
        if document["kind"] == "Widget":
            wait_for(lambda: is_served(api, "/apis/example.com/v1"), "the CRD")
        api.call("POST", find(document), document, 201)


def drop_unstored(served):
    """Remove the fields that the server adds as it reads; data-tools.md lists them."""
    del served["metadata"]["resourceVersion"]
    if served["kind"] == "Job":
        del served["metadata"]["labels"]
    elif served["kind"] == "PersistentVolumeClaim":
        assert served["status"].pop("phase") == "Pending"
    elif served["kind"] == "StatefulSet":
        for claim in served["spec"]["volumeClaimTemplates"]:
            del claim["apiVersion"], claim["kind"]


@pytest.mark.parametrize("custom_format", ["json", "cbor"])
def test_stored_objects_equal_the_servers_json(tmp_path, custom_format):
    """With custom resources in each of their encodings."""
    flags = {
        "disable_admission_plugins": "ServiceAccount",
        "authorization_mode": "RBAC",
        "feature_gates": f"CBORServingAndStorage={custom_format == 'cbor'}",
    }
    with (
        start_server("memory", tmp_path / "data") as store,
        start_apiserver(tmp_path / "api", [store.url], **flags) as api,
        revstore.connect(store.url) as client,
    ):
        find = make_url_finder(api)
        create_workloads(api, find)
        kinds, count = set(), 0
        for key in [pair.key for pair in client.range(prefix="/registry/")]:
            while True:  # The server's controllers can write between the two reads.
                pair = client.get(key)
                shown = render(key, pair.value, reveal=True)
                assert (shown.format, shown.is_cut) == ("kubernetes", False), key
                assert check(ProposedWrite(key, pair.value, b"old")) is None, key
                stored = yaml.load(shown.text, yaml.CSafeLoader)
                if stored["kind"] in UNSERVED_KINDS:
                    break
                served = api.call("GET", f"{find(stored)}/{stored['metadata']['name']}")
                if int(served["metadata"]["resourceVersion"]) == pair.mod_revision:
                    drop_unstored(served)
                    assert stored == served, key
                    kinds.add(stored["kind"])
                    count += 1
                    break
        sys.stdout.write(f"{count} objects of {len(kinds)} kinds are equal\n")
        assert kinds > {document["kind"] for document in WORKLOADS}
        widget = client.get("/registry/example.com/widgets/shop/web").value
        assert widget.startswith(b"{" if custom_format == "json" else b"\xd9\xd9\xf7")
