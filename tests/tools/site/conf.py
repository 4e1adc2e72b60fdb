"""Sphinx's settings."""

import builtins

from pygments.lexers import TextLexer
from sphinx.addnodes import pending_xref

from revstore.version import __version__
from tests.tools.site.docstrings import to_rst

project = "revstore"
release = __version__
root_doc = "README"
extensions = ["myst_parser", "sphinx.ext.autodoc", "sphinx.ext.napoleon"]

myst_heading_anchors = 6
myst_enable_extensions = ["html_image"]
smartquotes = False
"""It would turn the two hyphens of a flag into a dash."""
highlight_language = "python"

autodoc_default_options = {
    "members": True,
    "undoc-members": True,
    "show-inheritance": True,
    # Methods of private bases are shown. These bases are not repeated.
    "inherited-members": "object, int, str, tuple, BaseException",
    "exclude-members": "OldFields",  # a private metaclass that the contracts import
}
autodoc_member_order = "bysource"
add_module_names = False
python_use_unqualified_type_names = True
maximum_signature_line_length = 80
toc_object_entries_show_parents = "hide"

html_theme = "furo"
html_title = f"revstore {release}"
html_copy_source = False
html_show_copyright = False


def setup(app):
    app.add_lexer("hex", TextLexer)
    app.connect("autodoc-process-docstring", _convert_docstring, priority=100)
    app.connect("autodoc-skip-member", _skip_repeated_errors)
    app.connect("doctree-read", _keep_builtin_names)


def _convert_docstring(app, kind, name, value, options, lines):
    lines[:] = to_rst("\n".join(lines)).split("\n")


def _skip_repeated_errors(app, kind, name, value, skip, options):
    """Leave the exceptions that a contract imports to the library reference."""
    is_error = isinstance(value, type) and value.__module__ == "revstore.errors"
    return True if is_error else None


def _keep_builtin_names(app, doctree):
    """Do not link an annotation such as ``type`` to an attribute of that name."""
    for node in doctree.findall(pending_xref):
        if node.get("refdomain") == "py" and hasattr(builtins, node["reftarget"]):
            node.attributes.pop("refspecific", None)
