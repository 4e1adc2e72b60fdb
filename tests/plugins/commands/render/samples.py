"""Sample objects that Kubernetes' own code encoded."""

import base64
import gzip
import json
from pathlib import Path


def read_samples(lines):
    """Return the kind, the stored value and the YAML of the Go program's samples."""
    samples = map(json.loads, lines.splitlines())
    return [(s["kind"], base64.b64decode(s["value"]), s["yaml"]) for s in samples]


SAMPLES = read_samples(
    gzip.decompress(Path(__file__).with_name("samples.jsonl.gz").read_bytes())
)
