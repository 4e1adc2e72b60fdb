"""Gets tokens for ``gs://`` from the kinds of credentials file that obstore cannot read.

obstore, the client for cloud buckets, reads the files of service accounts and users.
Google's application default credentials can also be those of workload or workforce
identity federation, or of gcloud's impersonation. google-auth turns these into tokens.
"""

from __future__ import annotations

import json
import os
import re
import warnings
from datetime import UTC
from pathlib import Path
from typing import Any

from revstore.errors import ConfigError, PluginError, StorageError
from revstore.interfaces.plugin_tools import install_hint, native
from revstore_archive.buckets import TransientError
from revstore_archive.cloud_errors import summary

OBSTORE_TYPES = ("service_account", "authorized_user")
SCOPES = ["https://www.googleapis.com/auth/cloud-platform"]
TIMEOUT_S = 30.0
_ACCOUNT_VARIABLE = re.compile(
    r"(GOOGLE_)?SERVICE_ACCOUNT(_PATH|_KEY)?|GOOGLE_BEARER_TOKEN"
)
"""The variables that give obstore an account or a token, so that it needs no file."""


class GoogleTokens:
    """A credential provider for obstore. Creating one makes no request."""

    def __init__(self, path: Path, content: dict[str, Any]) -> None:
        """Raises: ConfigError, PluginError."""
        try:
            import google.auth.credentials
            import google.auth.transport.requests
        except ImportError as exc:
            text = f"the credentials in {path} need google-auth; install it with"
            raise PluginError(f"{text}: {install_hint('archive')}") from exc
        self._auth: Any = google.auth
        self._path = path
        self._lock = native.Lock()
        self._status = 0
        """The HTTP status of the token service's last response."""
        try:
            with warnings.catch_warnings():
                # google-auth warns against untrusted files, but this is the operator's.
                warnings.simplefilter("ignore", DeprecationWarning)
                # If we passed the scopes here, google-auth would ask Google for the
                # project's ID. So add them afterwards.
                found, _ = self._auth.load_credentials_from_dict(content)
            add_scopes = self._auth.credentials.with_scopes_if_required
            self._credentials = add_scopes(found, SCOPES)
        except Exception as exc:  # A malformed file raises all kinds.
            raise ConfigError(f"archive: cannot use {path}: {summary(exc)}") from None

    def __call__(self) -> dict[str, Any]:
        """Return a current token. Raises: StorageError."""
        with self._lock:
            if not self._credentials.valid:
                self._refresh()
            expiry = self._credentials.expiry
            return {
                "token": self._credentials.token,
                "expires_at": expiry and expiry.replace(tzinfo=UTC),
            }

    def _refresh(self) -> None:
        self._status = 0
        try:
            self._credentials.refresh(self._request)
        except Exception as exc:  # A malformed response raises all kinds.
            text = f"cannot get a token with {self._path}: {summary(exc)}"
            if isinstance(exc, self._auth.exceptions.TransportError):
                cause = "the token service is unreachable"
                raise TransientError(text, cause, is_response=False) from None
            if self._status in (408, 429) or self._status >= 500:
                cause = f"the token service responds {self._status}"
                raise TransientError(text, cause, is_response=True) from None
            raise StorageError(text) from None

    def _request(self, *arguments: Any, **options: Any) -> Any:
        """Send google-auth's request, and note the status, which its errors lack."""
        send = self._auth.transport.requests.Request()
        response = send(*arguments, **options | {"timeout": TIMEOUT_S})
        self._status = response.status
        return response


def find_tokens(config: dict[str, str]) -> GoogleTokens | None:
    """Return a token provider, or None if obstore can find the credentials itself.

    ``config`` has the settings from the URL. Raises: ConfigError, PluginError.
    """
    if any(name.startswith("service_account") for name in config):
        return None
    if any(map(_ACCOUNT_VARIABLE.fullmatch, os.environ)):
        return None
    path = Path(config.get("application_credentials") or _default_path())
    try:
        content = json.loads(path.read_bytes())
    except (OSError, ValueError):  # If the file is needed, obstore reports the error.
        return None
    if not isinstance(content, dict) or content.get("type") in OBSTORE_TYPES:
        return None
    return GoogleTokens(path, content)


def _default_path() -> str:
    gcloud = "~/.config/gcloud/application_default_credentials.json"
    return os.environ.get("GOOGLE_APPLICATION_CREDENTIALS") or os.path.expanduser(
        gcloud
    )
