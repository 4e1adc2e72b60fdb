"""The public surface of every release is still there."""

import json

import pytest

from tests.system.released import surface


@pytest.mark.slow
@pytest.mark.parametrize("section", surface.SECTIONS)
def test_released_surface_is_intact(section):
    """Nothing that a release offered is gone or incompatible: add and deprecate."""
    listings = sorted(surface.LISTINGS.glob("*.json"))
    assert listings
    today = surface.SECTIONS[section]()
    for listing in listings:
        problems = surface.breaks(json.loads(listing.read_text())[section], today)
        assert not problems, "\n".join([f"since {listing.stem}:", *problems])


def test_promised_modules_come_from_the_manual():
    """Single names, lists and wildcards on the page are all guarded."""
    samples = {"revstore.version", "revstore.codecs", "revstore.interfaces.ports"}
    assert samples <= set(surface.promised_modules())


@pytest.mark.parametrize(
    ("before", "after", "compatible"),
    [
        ("(a, b=)", "(a, b=, c=, *, d=)", True),
        ("(a, *, b)", "(a=, b=)", True),
        ("(a, /)", "(renamed)", True),
        ("(a, *, b=)", "(a, **options)", True),
        ("(a, b=)", "(a, *, b=)", False),
        ("(a, b=)", "(a, c=, b=)", False),
        ("(a, b)", "(b, a)", False),
        ("(a, b=)", "(a, b)", False),
        ("(a)", "(renamed)", False),
        ("(a)", "(a, /)", False),
        ("(a)", "(a, *, b)", False),
        ("(a, **options)", "(a)", False),
        ("(a)", "await (a)", False),
        ("(a)", "", False),
        ("1", "2", False),
    ],
)
def test_changes_are_classified(before, after, compatible):
    """A change passes exactly if every old use keeps its meaning."""
    assert (not surface.breaks({"f": before}, {"f": after, "new": ""})) == compatible


def test_removals_and_new_duties_are_reported():
    """A removed name, a new abstract method and a new argument for plugins all fail."""
    old = {"C requires": "m", "C.m": "(self)", "gone": ""}
    new = {"C requires": "m n", "C.m": "(self, extra=)"}
    assert len(surface.breaks(old, new)) == 3
