"""The project's own kinds of import contract find what they are for."""

import grimp
import pytest

from tests.tools import import_contracts


@pytest.mark.parametrize(
    "source",
    [
        "from revstore import restore",
        "import revstore\ndef run(): revstore.restore('a', 'b')",
    ],
)
def test_a_public_name_counts_as_an_import_of_its_origin(source):
    """Both ways to reach a name lead to the module behind the string."""
    origins = [origin for origin, _ in import_contracts.public_names_used(source)]
    assert origins == ["revstore_commands.offline.restore"]


@pytest.mark.parametrize(
    ("file", "statement"),
    [
        ("part.py", "def run():\n    from revstore_toy.owner import Owner"),
        ("part.py", "if TYPE_CHECKING:\n    from revstore_toy import (\n    owner)"),
        ("part.pyx", "import revstore_toy.owner"),
    ],
)
def test_a_template_or_a_kernel_may_not_import_its_owner(
    tmp_path, monkeypatch, file, statement
):
    """The graph has neither, so the contract reads their files."""
    package = tmp_path / "examples/toy/src/revstore_toy"
    package.mkdir(parents=True)
    (package / "owner.py").write_text("from revstore_toy import part\n")
    monkeypatch.setattr(import_contracts, "REPOSITORY", tmp_path)
    monkeypatch.setattr(import_contracts, "packages", list)
    contract = import_contracts.NoCycles("cycles", {}, {"ignore_imports": []})
    for text, is_kept in (("", True), (statement, False)):
        (package / file).write_text(text)
        assert contract.check(grimp.ImportGraph(), verbose=False).kept == is_kept
