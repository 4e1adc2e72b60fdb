"""The guide to changing data works as typed."""

import pytest

from tests.support.etcdctl import ETCDCTL, NO_ETCDCTL
from tests.support.manual import follow, opening, page, steps
from tests.system.guides.default_address import own_address

GUIDE = "changing-data.md"
SAY_YES = "```console\n$ exec < <(yes)\n```\n"

pytestmark = pytest.mark.slow


def follow_and_agree(text, folder):
    """Answer each question with y, which only a terminal would echo."""
    return follow(SAY_YES + text.replace("[y/N]: y", "[y/N]:"), folder, **own_address())


def test_opening(tmp_path):
    """A revert shows its changes, asks, and writes them."""
    follow_and_agree(opening(GUIDE), tmp_path)


@pytest.mark.long
@pytest.mark.skipif(ETCDCTL is None, reason=NO_ETCDCTL)
def test_whole_guide(tmp_path):
    """The page's undo command is the one that its move prints."""
    _, *outputs = follow_and_agree(page(GUIDE), tmp_path)
    commands = [command for command, _ in steps(page(GUIDE))]
    (move,) = (n for n, command in enumerate(commands) if " ctl move " in command)
    printed = outputs[move].partition("to undo it: ")[2].split()
    without_address = [word for word in printed if not word.startswith("--endpoints")]
    assert without_address == commands[move + 1].split()
