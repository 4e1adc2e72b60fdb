"""The policy suite catches each planted fault, and passes the template and the quotas."""

import json

import pytest
from revstore_validjson.declarations import Options
from revstore_validjson.plugin import make

from revstore.errors import ConfigError
from revstore.interfaces.policy import PutOperation, WriteRequest
from revstore_conformance.checks import run_check
from revstore_conformance.harness import Subject
from revstore_conformance.policy import verdicts
from revstore_conformance.policy.harness import ask
from revstore_conformance.verdict import Verdict
from revstore_member.replica.policies.quotas import PrefixQuotas

FAULTY = "tests.conformance.faulty.policies"
FAULTS = {
    "DecodesKeys": ("any_bytes", "O-01"),
    "NeedsAPut": ("any_bytes", "O-01"),
    "ReturnsItsReason": ("any_bytes", "O-01"),
    "ReadsUndeclaredSize": ("any_bytes", "O-01"),
    "GivesNoReason": ("reasons", "O-02"),
    "SlowWhenWide": ("largest_writes", "O-03"),
    "CountsWrites": ("repeated_writes", "O-04"),
    "StopsAtAGoodPut": ("every_put", "O-05"),
    "LonePrefix": ("declarations", "O-06"),
    "FailsToClose": ("declarations", "O-06"),
}


@pytest.mark.parametrize("name", FAULTS)
def test_fault_is_found(name, tmp_path, monkeypatch):
    """The expected check fails, and names the clause."""
    monkeypatch.setattr(verdicts, "TIMEOUT_S", 0.005)
    check, clause = FAULTS[name]
    subject = Subject(kind="policy", module=FAULTY, name=name)
    outcome = run_check(subject.checks()[check], subject.harness(tmp_path))
    assert outcome.verdict is Verdict.FAIL
    assert clause in outcome.tested_clauses()


@pytest.mark.parametrize("name", ["NoEmptyValues", "validjson", "quotas"])
def test_correct_policy_passes(name, tmp_path):
    """Every check passes."""
    if name == "validjson":
        subject = Subject(kind="policy", module="revstore_validjson.plugin", name=name)
    else:
        subject = Subject(kind="policy", module=FAULTY, name="NoEmptyValues")
    harness = subject.harness(tmp_path)
    if name == "quotas":
        harness.open = lambda: PrefixQuotas(
            {b"p/": {"bytes": 100}, b"p/a": {"keys": 0}}
        )
    for check in subject.checks().values():
        outcome = run_check(check, harness)
        assert outcome.verdict is Verdict.PASS, outcome.explanation


def test_template_applies_its_schema_and_quotes_no_value(tmp_path):
    """The reason names the place and the rule."""
    file = tmp_path / "schema.json"
    file.write_text(json.dumps({"properties": {"port": {"type": "integer"}}}))
    policy = make(Options(schema=str(file)))
    values = [b'{"port": 1}', b'{"port": "secret"}', b"NaN"]
    writes = [WriteRequest(puts=[PutOperation(b"/config/a", each)]) for each in values]
    assert [ask(policy, write) for write in writes] == [
        None,
        "/config/a breaks a rule at $.port (type: integer)",
        "the value of /config/a is not JSON",
    ]


@pytest.mark.parametrize("text", [None, "{", "[]", '{"type": 1}'])
def test_template_rejects_an_unusable_schema(tmp_path, text):
    """A member does not start with it."""
    file = tmp_path / "schema.json"
    if text:
        file.write_text(text)
    with pytest.raises(ConfigError, match="cannot use"):
        make(Options(schema=str(file)))
