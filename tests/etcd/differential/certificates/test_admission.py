"""revstore admits no generated certificate that etcd refuses, and no other user."""

from __future__ import annotations

import asyncio
import random
import re
import ssl
import sys
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import ExitStack
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path
from typing import Any

import pytest

from tests.etcd.differential.certificates.generate import CHANGES, HOSTS, Case, generate
from tests.etcd.differential.page import PAGE
from tests.support.differential.harness import SEED_VARIABLE, get_seed
from tests.support.etcd import needs_tools
from tests.support.servers.raw_http import LOCAL
from tests.support.tls import drafts
from tests.support.tls.certificates import PEM, key_pem, make_identity
from tests.support.tls.doors import (
    EXTRA_DOORS,
    USERS,
    Member,
    Outcome,
    Presenter,
    security_section,
)

CASES, CASES_LONG = 20, 110
"""The cases for each configuration."""
SEEDS_LONG = 10
CONFIGURATIONS: dict[str, tuple[str, dict[str, Any]]] = {
    "revocation list": ("tcp", {}),
    "common names": (
        "grpc",
        {"allowed-cn": [u for u in USERS if u != "ops"], "crl-file": None},
    ),
    "host names": (
        "tcp",
        {"allowed-hostname": HOSTS, "skip-client-san-verification": True},
    ),
}
"""The second revstore's peer transport, and the settings."""
USER_DOORS = "client grpc", "client grpcio", "client tcp"
VERSIONS = ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3

Outcomes = dict[str, Outcome]


@cache
def documented_kinds() -> set[str]:
    """Return the kinds of changes for which the page says that revstore is stricter."""
    section = PAGE.read_text().partition("## Certificates")[2].partition("\n## ")[0]
    return set(re.findall(r"`(\w+)`", "".join(re.findall(r"(?m)^\| `.*? \|", section))))


@dataclass
class Tally:
    """The results for one seed."""

    tried: Counter[str] = field(default_factory=Counter)
    admitted: Counter[str] = field(default_factory=Counter)
    """The cases that both sides admit, by listener."""
    users: Counter[str] = field(default_factory=Counter)
    stricter: Counter[str] = field(default_factory=Counter)
    faults: list[str] = field(default_factory=list)

    def add(self, case: Case, theirs: Outcomes, ours: Outcomes) -> None:
        self.tried.update(list(ours))
        for door, outcome in ours.items():
            expected, fault = theirs[door.split()[0]], ""
            if outcome is None and expected is not None:
                kinds = documented_kinds().intersection(case.kinds)
                self.stricter.update(kinds)
                fault = "" if kinds else "stricter, but not documented"
            elif outcome is not None and expected is None:
                fault = "looser"
            elif outcome is not None:
                self.admitted[door] += 1
                self.users.update(outcome)
                if door in USER_DOORS and outcome != expected:
                    fault = f"the user is {set(outcome)}, not {set(expected)}"
            if fault:
                number = self.tried["client grpc"]
                self.faults.append(f"case {number} {case.kinds}, {door}: {fault}")


async def outcomes(
    path: Path, rng: random.Random, configuration: str, numbers: range
) -> AsyncIterator[tuple[Case, Outcomes, Outcomes]]:
    """Yield each case with etcd's outcomes by port, and revstore's by listener."""
    peer_transport, settings = CONFIGURATIONS[configuration]
    checks_address = "skip-client-san-verification" not in settings
    cases = list(generate(rng, numbers, from_local=checks_address))
    root = make_identity(path, ca=True)
    own = root.issue(LOCAL, HOSTS[0], common_name="bob")
    ca, crl, file = path / "ca", path / "crl", path / "client"
    ca.write_bytes(
        root.certificate.public_bytes(PEM) + b"".join(c.ca_text for c in cases)
    )
    crl.write_bytes(root.revoke())
    file.write_bytes(own.certificate.public_bytes(PEM) + key_pem(own.private_key))
    security = security_section(own, ca, crl) | settings
    crl_issuer = drafts.Draft(drafts.name(drafts.attribute(b"any")), 1, {})
    with ExitStack() as stack:
        members = [
            Member(stack, path, security, *kinds)
            for kinds in ((), ("grpc", "etcd"), ("grpcio", peer_transport))
        ]
        for member in members:
            await member.enable_auth(Presenter.of(file, VERSIONS[1]))
        for case in cases:
            revoked = drafts.revocation_list(
                crl_issuer, case.revoked, case.crl_days, case.crl_form
            )
            (path / "new").write_bytes(case.damage(revoked))
            (path / "new").replace(crl)
            chain = b"".join(map(drafts.pem, case.sent))
            file.write_bytes(chain + key_pem(case.chain[0].key))
            try:
                Presenter.of(file, version := rng.choice(VERSIONS))
            except ssl.SSLError:
                continue  # OpenSSL cannot even send it.
            extra = rng.choice(EXTRA_DOORS)
            theirs, *results = await asyncio.gather(
                *(member.visit(file, version, extra) for member in members)
            )
            by_port = {door.split()[0]: outcome for door, outcome in theirs.items()}
            yield case, by_port, results[0] | results[1]


@needs_tools
@pytest.mark.slow
@pytest.mark.timeout(3600)
async def test_never_looser_than_etcd(tmp_path: Path, long_run: bool) -> None:
    """Every listener refuses what etcd refuses, and agrees on the user otherwise."""
    first = get_seed(1)
    tried_min = 300 if long_run else 55
    for seed in range(first, first + (SEEDS_LONG if long_run else 1)):
        rng, tally = random.Random(seed), Tally()
        for turn, configuration in enumerate(CONFIGURATIONS):
            # In a short run, the configurations divide the changes among them.
            share = range(turn * CASES, (turn + 1) * CASES)
            numbers = range(CASES_LONG) if long_run else share
            (path := tmp_path / f"{seed} {configuration}").mkdir()
            async for result in outcomes(path, rng, configuration, numbers):
                tally.add(*result)
        sys.stdout.write(f"seed {seed}: {tally}\n")
        assert not tally.faults, f"rerun with {SEED_VARIABLE}={seed}"
        assert tally.tried["client grpc"] == tally.tried["peer etcd"] >= tried_min
        assert tally.tried["client grpc"] / 4 < tally.admitted["client grpc"]
        assert all(n / 8 < tally.admitted[door] < n for door, n in tally.tried.items())
        assert set(tally.users) == set(USERS)


def test_documented_kinds_exist() -> None:
    """The page names only changes that the generator makes."""
    assert set() < documented_kinds() < {change.__name__ for change in CHANGES}
