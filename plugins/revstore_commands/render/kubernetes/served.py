"""Converts the two kinds that the API server stores in a version that it does not serve."""

from __future__ import annotations

from typing import Any

_FOLDERS = {
    "apiextensions.k8s.io/v1beta1": b"/apiextensions.k8s.io/customresourcedefinitions/",
    "apiregistration.k8s.io/v1beta1": b"/apiregistration.k8s.io/apiservices/",
}
_SHARED_BY_VERSIONS = {
    "validation": "schema",
    "subresources": "subresources",
    "additionalPrinterColumns": "additionalPrinterColumns",
    "selectableFields": "selectableFields",
}
_WEBHOOK = {
    "webhookClientConfig": "clientConfig",
    "conversionReviewVersions": "conversionReviewVersions",
}


def convert_to_served(key: bytes, document: dict[str, Any]) -> None:
    """Change a stored CustomResourceDefinition or APIService from v1beta1 to v1."""
    folder = _FOLDERS.get(document["apiVersion"])
    if folder is None or folder not in key:
        return
    document["apiVersion"] = document["apiVersion"].removesuffix("beta1")
    if document["kind"] == "CustomResourceDefinition":
        _convert_definition(document["spec"])


def _convert_definition(spec: dict[str, Any]) -> None:
    only = {"name": spec.pop("version", ""), "served": True, "storage": True}
    shared = _take(spec, _SHARED_BY_VERSIONS)
    spec["versions"] = [shared | version for version in spec.get("versions") or [only]]
    for version in spec["versions"]:
        for column in version.get("additionalPrinterColumns", ()):
            column |= _take(column, {"JSONPath": "jsonPath"})
    if webhook := _take(spec.get("conversion", {}), _WEBHOOK):
        spec["conversion"]["webhook"] = webhook
    if spec.get("preserveUnknownFields") is False:
        del spec["preserveUnknownFields"]


def _take(fields: dict[str, Any], names: dict[str, str]) -> dict[str, Any]:
    """Remove fields, and return them under their new names."""
    return {new: fields.pop(old) for old, new in names.items() if old in fields}
