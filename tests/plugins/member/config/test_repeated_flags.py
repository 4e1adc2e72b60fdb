"""A repeated flag drops no setting in silence."""

import pytest

from revstore.errors import UsageError
from tests.support.config import load


@pytest.mark.parametrize("name", ["config", "config-file", "profile"])
def test_two_bundles_of_settings_are_refused(name):
    """Users expect them to add up."""
    with pytest.raises(UsageError, match=f"--{name} is given as 'a' and as 'b'"):
        load(f"--{name}=a", f"--{name}=b")


@pytest.mark.parametrize(
    ("name", "first", "last"),
    [
        ("name", "a", "b"),
        ("backend", "lmdb", "rocksdb"),
        ("archive", "file:///a", "file:///b"),
    ],
)
def test_the_last_value_wins_with_a_warning(name, first, last):
    """Manifests override a flag by appending it, as they do for etcd."""
    loaded, single = (
        load(f"--{name}={first}", f"--{name}={last}"),
        load(f"--{name}={last}"),
    )
    assert (loaded.config, loaded.listener_flags) == (
        single.config,
        single.listener_flags,
    )
    assert loaded.warnings == [f"flag --{name} is repeated; only its last value counts"]


def test_nothing_is_dropped_by_equal_values_or_gates():
    """So there is no warning."""
    gates = "--feature-gates=AllBeta=true", "--feature-gates=LeaseCheckpoint=true"
    loaded = load("--profile=cache", "--profile=cache", "--name=a", "--name=a", *gates)
    assert loaded.config.feature_gates == {"AllBeta": True, "LeaseCheckpoint": True}
    assert not loaded.warnings
