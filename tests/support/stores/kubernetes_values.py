"""Builds values as Kubernetes stores them."""

import base64
import gzip
import json

import cbor2
import yaml

PASSWORD = b"hunter2-hunter2"
SECRET_KEY = b"/registry/secrets/shop/db"
LAST_APPLIED = "kubectl.kubernetes.io/last-applied-configuration"


def varint(number):
    rest = number >> 7
    return bytes([number & 0x7F | 0x80]) + varint(rest) if rest else bytes([number])


def field(number, data):
    if isinstance(data, int):
        return varint(number << 3) + varint(data)
    return varint(number << 3 | 2) + varint(len(data)) + data


def entry(number, name, value):
    return field(number, field(1, name) + field(2, value))


def envelope(kind, body, version=b"v1"):
    return b"k8s\0" + field(1, field(1, version) + field(2, kind)) + field(2, body)


def config_map(mode):
    metadata = field(1, b"settings") + field(3, b"shop")
    return envelope(b"ConfigMap", field(1, metadata) + entry(2, b"mode", mode))


def secret_forms(password):
    """Return a Secret in every form in which its password can be stored."""
    text, encoded = password.decode(), base64.b64encode(password).decode()
    bare = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "db"}}
    secret = bare | {"data": {"password": encoded}}
    manifest, data = json.dumps(secret).encode(), entry(2, b"password", password)
    applied = {"annotations": {LAST_APPLIED: manifest.decode()}}
    protobuf = envelope(b"Secret", field(1, field(1, b"db")) + data)
    documents = {
        "json": secret,
        "stringData": bare | {"stringData": {"password": text}},
        "data of another type": bare | {"data": [text]},
        "last applied": bare | {"metadata": applied},
        "annotation": secret | {"metadata": {"annotations": {"a": f"pw={text}"}}},
        "array": [secret],
        "list": {"apiVersion": "v1", "kind": "List", "items": [secret]},
        "SecretList": {"kind": "SecretList", "items": [{"data": secret["data"]}]},
        "nested": {"apiVersion": "a/v1", "kind": "A", "spec": {"template": secret}},
        "quoted in a list": {"args": ["apply", manifest.decode()]},
        "quoted alone": manifest.decode(),
        "misspelled": bare | {"dta": {"password": text}},
        "quoted": {"apiVersion": "a/v1", "kind": "A", "metadata": applied},
    }
    tagged = {b"kind": b"Secret", b"data": {b"password": cbor2.CBORTag(22, password)}}
    return {name: json.dumps(each).encode() for name, each in documents.items()} | {
        "protobuf": protobuf,
        "protobuf stringData": envelope(b"Secret", entry(4, b"password", password)),
        "protobuf last applied": envelope(
            b"Secret", field(1, entry(12, LAST_APPLIED.encode(), manifest))
        ),
        "unknown field": envelope(b"Secret", field(99, password)),
        "unknown version": envelope(b"Secret", data, b"v9"),
        "json in the envelope": envelope(b"Secret", manifest)
        + field(4, b"application/json"),
        "cbor": b"\xd9\xd9\xf7" + cbor2.dumps(tagged),
        "yaml": yaml.dump_all([secret, {"kind": "Other"}]).encode(),
        "yaml after a comment": b"# Source: chart\n" + yaml.dump(secret).encode(),
        "yaml with data first": yaml.dump(
            {"data": 0} | secret, sort_keys=False
        ).encode(),
        "yaml without an indent": b"kind: Secret\nstringData:\np: %s" % password,
        "yaml with an anchor": b"kind: &k Secret\nstringData: {p: %s}" % password,
        "yaml in a yaml list": b"- |\n  kind: Secret\n  data: {p: %s}" % password,
        "yaml with a BOM": yaml.dump(secret).encode("utf-8-sig"),
        "json with a BOM": manifest.decode().encode("utf-8-sig"),
        "json lines": b'{"kind":"Pod"}\n' + manifest,
        "broken by an alias": b"a: &a %s\nkind: Secret\ndata: {a: *a}" % password,
        "broken by a merge": b"kind: Secret\n<<: {data: {a: %s}}" % password,
        "broken by a repeat": b'{"kind":"Secret","data":"%s","data":1}' % password,
        "broken start": b"K" + protobuf[1:],
        "gzip": gzip.compress(protobuf, mtime=0),
        "broken json": manifest[:-1],
        "broken protobuf": protobuf + b"\xff",
    }


def leaks(text, password=PASSWORD):
    """Return True if the text has the password as it is, in base64 or in hex."""
    start = password[:6]
    forms = (start.decode(), base64.b64encode(start).decode(), start.hex(" "))
    return any(form in text for form in forms) or "00000000  " in text
