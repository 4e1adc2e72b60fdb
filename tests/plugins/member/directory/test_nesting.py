"""New stores above and below existing ones."""

import pytest

from tests.plugins.member.directory.kills import put_once


@pytest.mark.parametrize(
    ("old", "new", "warns"),
    [
        ("a", "a/data", True),
        ("a", "a/b/data", True),
        ("a/data", "a", True),
        ("a/data", "a/other", False),
        ("a/damaged", "a", False),
    ],
)
def test_nested_store_works_and_warns_once(old, new, warns, tmp_path, caplog):
    """The warning names the other store; siblings and a repair's files cause none."""
    revisions = [put_once(tmp_path / name, backend="lmdb") for name in (old, new, new)]
    assert revisions == [2, 2, 3]
    assert caplog.text.count(f"use the directory {tmp_path / old}\n") == warns
