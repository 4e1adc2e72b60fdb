"""A transport that ignores an option of ``http_ports`` fails T-23."""

import pytest

from revstore_conformance.checks import run_check
from revstore_conformance.harness import Subject
from revstore_conformance.verdict import Verdict
from tests.conformance.faulty import http_ports


@pytest.mark.slow
@pytest.mark.parametrize(
    ("faulty", "check"),
    [
        ("AlwaysSpeaksHttp2", "t23_http2_can_be_refused"),
        ("IgnoresAddresses", "t23_tls_checks_addresses"),
    ],
)
def test_fault_is_caught(faulty, check, tmp_path):
    """The transport that the fault was planted in passes."""
    for name, verdict in (("GrpcTransport", Verdict.PASS), (faulty, Verdict.FAIL)):
        subject = Subject(kind="transport", module=http_ports.__name__, name=name)
        with subject.harness(tmp_path / name) as harness:
            outcome = run_check(subject.checks()[check], harness)
        assert outcome.verdict is verdict, outcome.explanation
