"""The settings that go with ``--auto-membership``."""

from __future__ import annotations

import pytest

from revstore_member.server.config.load import ConfigProblems, load_config
from revstore_member.server.config.parser import parse_flags


@pytest.mark.parametrize(
    ("names", "state"),
    [("", "new"), ("a", "new"), ("ab", "existing"), ("b", "existing")],
)
def test_shorter_list_creates_no_cluster(names, state):
    """That overrides an explicit state, which predates the scale-down."""
    previous = ",".join(f"{name}=http://127.0.0.1:{ord(name)}" for name in names)
    flags = parse_flags(["--name=a", "--initial-cluster-state=new"])
    loaded = load_config(flags, {"REVSTORE_PREVIOUS_CLUSTER": previous})
    assert loaded.config.initial_cluster_state == state


@pytest.mark.parametrize(
    "flags",
    [
        "--force-new-cluster-once=1",
        "--auto-membership --force-new-cluster-once=false",
        "--auto-membership --force-new-cluster-once=-1",
        "--auto-membership --force-new-cluster-once=1 --force-new-cluster",
    ],
)
def test_unclear_force_request(flags):
    """It is neither obeyed nor silently ignored."""
    with pytest.raises(ConfigProblems, match="force-new-cluster-once"):
        load_config(parse_flags(flags.split()), {})
