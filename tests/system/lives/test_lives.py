"""A correct life never stops, and no life serves wrong data."""

import sys

import pytest

from tests.support.process import REVSTORE
from tests.support.releases import RELEASE, release
from tests.system.lives import mutants
from tests.system.lives.life import Life
from tests.system.lives.plans import Event, plan

pytestmark = [pytest.mark.etcd, pytest.mark.slow, pytest.mark.timeout(900)]

EVENTS = 6


def live(path, membership, seed, program=(REVSTORE,)):
    life = Life(path, membership == "auto", program)
    with life.cluster:
        life.begin()
        life.go_through(plan(seed, EVENTS))


@pytest.mark.sample("static-9")
@pytest.mark.parametrize("seed", range(30))
@pytest.mark.parametrize("membership", ["static", "auto"])
def test_life(membership, seed, tmp_path):
    """The output lists the events up to the one that failed."""
    live(tmp_path, membership, seed)


@pytest.mark.long
@pytest.mark.parametrize(
    ("mutant", "membership", "seed", "symptom"),
    [
        (mutants.forcing_stays_with_the_survivor, "static", 7, "behind its archive"),
        (mutants.empty_archive_is_believed, "static", 23, "different stores"),
        (mutants.number_outlasts_the_disk, "auto", 4, "require existing data"),
    ],
)
def test_lives_find_the_outage(mutant, membership, seed, symptom, tmp_path):
    """Each was an outage in a release."""
    program = (sys.executable, "-m", mutants.__name__, mutant.__name__)
    with pytest.raises((AssertionError, RuntimeError, TimeoutError)) as error:
        live(tmp_path, membership, seed, program)
    logs = [file.read_text() for file in tmp_path.glob("*.log")]
    assert any(symptom in text for text in (f"{error.value}", *logs))


@pytest.mark.long
@pytest.mark.parametrize("order", ["abc", "cba"])
def test_forcing_from_before_an_upgrade(order, tmp_path):
    """The survivor's note reaches all members, whichever is upgraded first."""
    life = Life(tmp_path, False, release(RELEASE, tmp_path / "release"))
    with life.cluster:
        life.begin()
        life.go_through([Event("force", "abc", is_rough=True)])
        life.program = (REVSTORE,)
        life.go_through([Event("restart", order, is_rough=False)])
        life.go_through([Event("return_archive", order, is_rough=True)])
        life.go_through([Event("restore", order, is_rough=False)])
