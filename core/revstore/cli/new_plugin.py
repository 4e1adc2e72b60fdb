"""Writes the project of ``revstore plugins new``, as a copy of an example."""

from __future__ import annotations

import re
from pathlib import Path
from urllib.parse import quote, urlsplit

import revstore
from revstore.errors import UsageError

EXAMPLES = {
    "backend": "sqlite",
    "wal": "sqlitelog",
    "transport": "aiotcp",
    "consensus": "single",
    "policy": "validjson",
    "external-log": "sharedfile",
    "authenticator": "ldapauth",
    "listener": "sqlitefeed",
    "layer": "deflate",
}
"""The example that ``plugins new`` copies for each kind of plugin."""

_SHIPPED = """archive bench commands conformance encrypt etcd features grpc grpcio http2
library lmdb member memory net postgres raft rocksdb sim solo tcp wal"""
"""The names of revstore's own ``revstore_NAME`` packages."""
_FILES = "README.md pyproject.toml .github/*/*.yml src/*/*.py src/*/py.typed tests/*.py"
"""An example in a clone may also hold build output or a virtual environment."""
_SOURCE_LINE = re.compile(r'# ("revstore\[conformance\] @ )[^"]+')
"""The requirement that the examples' ``pyproject.toml`` has as a comment."""
_SCHEMES = ("git+https", "git+http", "git+ssh", "git+file", "https", "http", "file")
_ARCHIVES = (".whl", ".tar.gz", ".zip")
_SOURCE_ADVICE = (
    "name a git URL such as git+https://HOST/PATH/revstore.git@TAG, or the URL or path "
    "of a clone, a wheel or an sdist; revstore is not on PyPI"
)


def make_repository(
    kind: str, name: str, parent: Path, revstore_source: str | None = None
) -> Path:
    """Copy an example plugin under a new name, and return the new directory.

    Its tests require revstore only if ``revstore_source`` says where to get it.
    """
    if re.fullmatch(r"[a-z][a-z0-9]*", name) is None:
        raise UsageError(
            f"{name!r} is not a valid plugin name: use lowercase letters and digits, "
            "for example 'mykv'"
        )
    if name in _SHIPPED.split():
        raise UsageError(
            f"installing the plugin would overwrite revstore's package revstore_{name}; "
            f"choose another name, for example 'my{name}'"
        )
    url = None if revstore_source is None else _source_url(revstore_source)
    target = parent / f"revstore-{name}"
    if target.exists():
        raise UsageError(f"{target} already exists; choose another name or remove it")
    example = EXAMPLES[kind]
    # Match the plugin's name in code, file names and commands, but not 'data.sqlite'.
    pattern = re.compile(rf"(?:(?<=revstore[-_])|(?<=test_)|(?<![\w.])){example}(?!\w)")
    source = _find_example(example)
    for files in _FILES.split():
        for file in source.glob(files):
            text = pattern.sub(name, file.read_text("utf-8"))
            if url and file.name == "pyproject.toml":
                text = _SOURCE_LINE.sub(lambda match: match[1] + url, text)
            copy = target / pattern.sub(name, str(file.relative_to(source)))
            copy.parent.mkdir(parents=True, exist_ok=True)
            copy.write_text(text, "utf-8")
    return target


def _source_url(source: str) -> str:
    """Return a source as a URL that is safe in a requirement and in a TOML string."""
    if "://" not in source:
        path = Path(source).expanduser()
        is_archive = path.is_file() and path.name.endswith(_ARCHIVES)
        if source and (is_archive or (path / "pyproject.toml").is_file()):
            return path.resolve().as_uri()
        raise UsageError(f"{source!r} is not a source of revstore: {_SOURCE_ADVICE}")
    try:
        url = urlsplit(source)
    except ValueError as exc:
        raise UsageError(f"the source is not a URL ({exc}): {_SOURCE_ADVICE}") from exc
    # Over HTTP, hosts accept a token in place of the user name.
    if url.password or (url.username and "http" in url.scheme):
        raise UsageError(
            "the source's password or token would be written to pyproject.toml; leave "
            "out the login, and keep it in a credential helper or in ~/.netrc"
        )
    if url.scheme in ("https", "http") and url.path.partition("@")[0].endswith(".git"):
        raise UsageError(f"a git URL starts with 'git+': use git+{source}")
    if url.scheme not in _SCHEMES or not url.path.strip("/"):
        raise UsageError(f"{source!r} is not a source of revstore: {_SOURCE_ADVICE}")
    return quote(source, safe="%/:@+#?=&[]!,")


def _find_example(example: str) -> Path:
    """Find an example, in an installed package or in the source tree."""
    package = Path(revstore.__file__).parent
    installed = package / "examples" / example
    source = package.parents[1] / "examples" / f"revstore-{example}"
    return installed if installed.is_dir() else source
