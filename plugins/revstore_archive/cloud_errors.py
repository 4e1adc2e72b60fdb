"""Explains obstore's errors, and tells those that may pass from those that will not.

obstore has one exception for most of them, and names the cause only in a dump of Rust
values after its message.
"""

from __future__ import annotations

import re

from revstore.errors import StorageError
from revstore_archive.buckets import TransientError

_STATUS = re.compile(r"status code: ((\d{3})[\w ]*)")
_TRANSIENT_RESPONSE = re.compile(r"^(40[89]|4[29]9|5(?!01|05))|<Code>RequestTimeout<")
_LASTING_CONFLICT = re.compile(r"BlobArchived|BlobImmutable")
_AZURE_CODE = re.compile(r"<Code>(\w+)<")


def explain(action: str, url: str, exc: BaseException) -> StorageError:
    """Return an error without the original, whose text may contain credentials."""
    text = f"cannot {action} {url}: {summary(exc)}"
    details = " ".join(str(exc).split())
    if status := _STATUS.search(details):
        response = details[status.start(1) :]
        if _TRANSIENT_RESPONSE.search(response) and not _LASTING_CONFLICT.search(
            response
        ):
            cause = f"the server responds {status[1].strip()}"
            return TransientError(text, cause, is_response=True)
        return StorageError(text)
    if found := re.search(
        r"InvalidCertificate\( (?:Other\( OtherError\( )?(\w+)", details
    ):
        return StorageError(
            f"{text}: the server's certificate is not trusted ({found[1]}); for a private "
            "CA, add ca_file=FILE to the URL's settings"
        )
    if "InvalidContentType" in details:
        return StorageError(f"{text}: the server does not use TLS; try http://")
    if "invalid list response" in details.lower():
        return TransientError(
            text, "the server's listing is malformed", is_response=False
        )
    if "HTTP error" not in details:
        return StorageError(text)
    reasons = re.findall(
        r'(?:message|error): "([^"]+)"|(Incomplete\w+|AlertReceived)', details
    )
    cause = "".join(reasons[-1]) if reasons else "the connection has failed"
    cause = "the server did not respond in time" if "TimedOut" in details else cause
    return TransientError(f"{text}: {cause}", cause, is_response=False)


def status_of(exc: BaseException) -> int:
    """Return the status of the server's response, or 0."""
    status = _STATUS.search(str(exc))
    return int(status[2]) if status else 0


def is_taken(scheme: str, exc: BaseException) -> bool:
    """Return whether a creation's AlreadyExistsError means what it says."""
    if status_of(exc) != 409:
        return True
    # Elsewhere, it is a concurrent request. Azure also uses it for a container's state.
    code = _AZURE_CODE.search(str(exc))
    return scheme == "az" and (code is None or code[1].startswith("Blob"))


def summary(exc: BaseException) -> str:
    """Return obstore's message on one line, without its dump of Rust values."""
    words = str(exc).partition("Debug source:")[0].split()
    return "".join(c if c.isprintable() else "?" for c in " ".join(words)[:1000])


def is_panic(exc: BaseException) -> bool:
    return type(exc).__name__ == "PanicException"  # It cannot be imported.
