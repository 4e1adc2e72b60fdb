"""Turns the errors of obstore, the client for cloud buckets, into revstore's.

Callers need to know whether a retry may help (``TransientError``). obstore raises one
exception type for most failures, and names the cause only in a dump of Rust values
after its message. So this module has to match that text.
"""

from __future__ import annotations

import re

from revstore.errors import StorageError
from revstore_archive.buckets import TransientError

_STATUS = re.compile(r"status code: ((\d{3})[\w ]*)")
"""The groups are as in "503 Service Unavailable" and "503"."""
_TRANSIENT_RESPONSE = re.compile(r"^(408|409|429|499|5(?!01|05))|<Code>RequestTimeout<")
"""Timeouts, conflicts, throttling, and any 5xx but 501 and 505 ("not supported")."""
_LASTING_CONFLICT = re.compile(r"BlobArchived|BlobImmutable")
"""Azure's codes for a 409 that no retry will cure."""
_BAD_CERTIFICATE = re.compile(r"InvalidCertificate\( (?:Other\( OtherError\( )?(\w+)")
"""The group is the reason, such as "UnknownIssuer"."""
_AZURE_CODE = re.compile(r"<Code>(\w+)<")


def explain(action: str, url: str, exc: BaseException) -> StorageError:
    """Return the error for a failed request; ``action`` is a verb such as "read".

    Raise it ``from None``, because the original's text may contain credentials.
    """
    text = f"cannot {action} {url}: {summary(exc)}"
    details = " ".join(str(exc).split())
    if status := _STATUS.search(details):
        response = details[status.start(1) :]
        is_lasting = _LASTING_CONFLICT.search(response)
        if _TRANSIENT_RESPONSE.search(response) and not is_lasting:
            cause = f"the server responds {status[1].strip()}"
            return TransientError(text, cause, is_response=True)
        return StorageError(text)
    if found := _BAD_CERTIFICATE.search(details):
        return StorageError(
            f"{text}: the server's certificate is not trusted ({found[1]}); for a private "
            "CA, add ca_file=FILE to the URL's settings"
        )
    if "InvalidContentType" in details:  # The response is not a TLS record.
        return StorageError(f"{text}: the server does not use TLS; try http://")
    if "invalid list response" in details.lower():
        return TransientError(
            text, "the server's listing is malformed", is_response=False
        )
    if "HTTP error" not in details:
        return StorageError(text)
    cause = _connection_failure(details)
    return TransientError(f"{text}: {cause}", cause, is_response=False)


def _connection_failure(details: str) -> str:
    """Return a few words on why a connection has failed."""
    if "TimedOut" in details:
        return "the server did not respond in time"
    # Each cause is either a quoted message or a bare name. The innermost comes last.
    causes = re.findall(
        r'(?:message|error): "([^"]+)"|(Incomplete\w+|AlertReceived)', details
    )
    if not causes:
        return "the connection has failed"
    message, name = causes[-1]
    return str(message or name)


def status_of(exc: BaseException) -> int:
    """Return the status of the server's response, or 0."""
    status = _STATUS.search(str(exc))
    return int(status[2]) if status else 0


def is_taken(scheme: str, exc: BaseException) -> bool:
    """Return whether a create has failed because the object exists.

    ``exc`` is obstore's AlreadyExistsError. That alone is no proof: obstore also raises
    it for every 409 (Conflict), whatever the cause.
    """
    if status_of(exc) != 409:
        return True  # Usually 412 (Precondition Failed), which is unambiguous.
    # On S3 and Google, a 409 only means a concurrent request. On Azure, it means that
    # the blob exists, unless the code is about the container.
    code = _AZURE_CODE.search(str(exc))
    return scheme == "az" and (code is None or code[1].startswith("Blob"))


def summary(exc: BaseException) -> str:
    """Return obstore's message on one line, without its dump of Rust values."""
    words = str(exc).partition("Debug source:")[0].split()
    return "".join(c if c.isprintable() else "?" for c in " ".join(words)[:1000])


def is_panic(exc: BaseException) -> bool:
    """Return whether an exception is a panic in obstore's Rust code."""
    return type(exc).__name__ == "PanicException"  # It cannot be imported.
