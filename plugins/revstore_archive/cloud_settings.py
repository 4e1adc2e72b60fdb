"""Turns the URL of a cloud bucket into settings for obstore, the client library.

A URL looks like ``s3://KEY:SECRET@BUCKET/PATH?endpoint=URL&region=NAME``. Whatever it
sets must win over the environment, or data could go to the wrong server. But obstore
reads the environment itself, prefers some variables to its arguments, and panics on
some values. So this module checks both sources, and overrides those variables.
"""

from __future__ import annotations

import os
import re
from collections import Counter
from collections.abc import Callable
from typing import Any, NamedTuple
from urllib.parse import unquote, urlsplit

from revstore.errors import ConfigError
from revstore.interfaces.plugin_tools import SplitUrl, absolute_path, read_text
from revstore_archive.google_credentials import find_tokens

USER_KEYS = {
    "s3": ("access_key_id", "secret_access_key"),
    "az": ("account_name", "account_key"),
}
"""The settings that a URL's user and password stand for."""
S3_ENDPOINT = "AWS_ENDPOINT_URL_S3"
ENDPOINT_VARIABLES = {
    "s3": (S3_ENDPOINT, "AWS_ENDPOINT_URL", "AWS_ENDPOINT"),
    "az": ("AZURE_STORAGE_ENDPOINT", "AZURE_ENDPOINT"),
    "gs": ("GOOGLE_BASE_URL",),
}
"""The variables that set an endpoint, in order of precedence."""
HEADER_VARIABLES = {
    "s3": {
        "access_key_id": ("AWS_ACCESS_KEY_ID",),
        "secret_access_key": ("AWS_SECRET_ACCESS_KEY",),
        "session_token": ("AWS_SESSION_TOKEN", "AWS_TOKEN"),
        "region": ("AWS_REGION", "AWS_DEFAULT_REGION"),
    },
    "az": {
        "account_name": ("AZURE_STORAGE_ACCOUNT_NAME",),
        "account_key": ("AZURE_STORAGE_ACCOUNT_KEY", "AZURE_STORAGE_ACCESS_KEY"),
    },
}
"""Settings that go into a request's headers, with their variables."""
ALIASES = {
    "endpoint_url": "endpoint",
    "endpoint_url_s3": "endpoint",
    "base_url": "endpoint",
    "bucket_name": "bucket",
    "container_name": "bucket",
    "sas_token": "sas_key",
    "access_key": "account_key",
    "master_key": "account_key",
}
"""Other spellings that obstore accepts for a setting."""
_CLIENT_SETTINGS = (
    "allow_http allow_invalid_certificates connect_timeout default_content_type "
    "http1_only http2_keep_alive_interval http2_keep_alive_timeout "
    "http2_keep_alive_while_idle http2_only pool_idle_timeout pool_max_idle_per_host "
    "proxy_ca_certificate proxy_excludes proxy_url randomize_addresses read_timeout "
    "root_certificate timeout user_agent"
)
"""The settings that obstore takes as options of its HTTP client."""


class Settings(NamedTuple):
    config: dict[str, str]
    """The settings of the bucket, such as its region and endpoint."""
    overrides: dict[str, str]
    """Settings that override an environment variable, under that variable's name.

    For example, obstore prefers ``AWS_ENDPOINT_URL_S3`` to the setting ``endpoint``. If
    that variable is set, this is ``{"AWS_ENDPOINT_URL_S3": endpoint}``. It is kept out
    of ``config``, because obstore's ``from_url`` rejects such names. ``cloud.py``
    passes it to the client's constructor instead.
    """
    client: dict[str, Any]
    """The options of the HTTP client."""
    credentials: Callable[[], dict[str, Any]] | None
    """Returns the credentials, or raises StorageError. If None, obstore finds them.

    It is set if the URL has keys or a token, which obstore would otherwise mix with the
    environment's. It is also set for Google credentials that obstore cannot read.
    """
    has_checksums: bool
    """True if the server is known to accept an upload's checksum."""


def check_exact(url: SplitUrl, text: str) -> None:
    """Raise ConfigError for a URL that obstore could read as another location.

    ``text`` is the URL as it was typed.
    """
    problem = ""
    bucket, *folders = unquote(url.location).rstrip("/").split("/")
    query = text.partition("?")[2]
    names = re.findall(r"([^&=]+)[^&]*", query)
    twice = [name for name, count in Counter(map(_name, names)).items() if count > 1]
    if re.search(r"[#\\\x00-\x1f\x7f]", url.location):
        problem = "its path has a #, a backslash or a control character"
    elif {"", ".", ".."} & set(folders):
        problem = "its path has an empty part, '.' or '..'"
    # As in s3://KEY:SE@CR/ET@BUCKET, where either @ could end the secret.
    elif re.match(r"(?>[^?]*?://)[^?@]*@[^?/]*/[^?@]*@", text):
        problem = "it has a second @; write that as %40"
    # A value may begin with a ?, as Azure's SAS tokens do.
    elif re.search(r"(?<!=)\?|#", query):
        problem = "its settings have a ? or a #; separate them with &"
    elif not all(re.fullmatch(r"\w+", name) for name in names):
        problem = "its settings are not written as NAME=VALUE"
    elif twice:
        problem = f"it sets {twice[0]} twice"
    elif any(_name(n) == "bucket" and v != bucket for n, v in url.query.items()):
        problem = "a setting names another bucket"
    if problem:
        raise ConfigError(f"archive: cannot use {url.public!r}: {problem}")


def read_settings(url: SplitUrl) -> Settings:
    """Return the settings for a URL. Raises: ConfigError, PluginError."""
    scheme = url.scheme
    config = _read_config(url)
    _check_headers(scheme, config)
    client = _pop_client_options(scheme, config)
    endpoint = _set_endpoint(scheme, config)
    # obstore refuses plain HTTP by default, but an http:// address asks for it. That can
    # also be in another setting, such as the endpoint of a token service.
    has_http = any(each.startswith("http://") for each in (endpoint, *config.values()))
    client.setdefault("allow_http", has_http)
    overrides = {}
    # obstore prefers this variable to the ``endpoint`` setting.
    if scheme == "s3" and S3_ENDPOINT in os.environ:
        overrides[S3_ENDPOINT] = endpoint
    credentials: Callable[[], dict[str, Any]] | None = None
    if in_url := _credentials(scheme, config):
        # A variable could otherwise turn off signing, leaving the credentials unused.
        config.setdefault("skip_signature", "false")
        credentials = in_url.copy  # A provider that always returns the same ones.
    elif scheme == "gs":
        credentials = find_tokens(config)
    has_checksums = scheme == "s3" and is_amazon(endpoint)
    return Settings(config, overrides, client, credentials, has_checksums)


def _read_config(url: SplitUrl) -> dict[str, str]:
    """Return a URL's settings, user and password, under their canonical names."""
    scheme = url.scheme
    config = {_name(name): value for name, value in url.query.items()}
    if scheme == "s3" and "token" in config:
        config["session_token"] = config.pop("token")
    if url.user or url.password:
        if scheme not in USER_KEYS:
            raise ConfigError(f"{scheme}:// URLs take no user and password")
        config.update(zip(USER_KEYS[scheme], (url.user, url.password), strict=True))
    config.pop("bucket", None)  # ``check_exact`` has compared it with the URL's own.
    return config


def _pop_client_options(scheme: str, config: dict[str, str]) -> dict[str, Any]:
    """Take the options of the HTTP client out of ``config``, and return them."""
    client: dict[str, Any] = {
        name: config.pop(name) for name in set(_CLIENT_SETTINGS.split()) & set(config)
    }
    ca_file = config.pop("ca_file", None)
    if ca_file is None and scheme == "s3" and "root_certificate" not in client:
        ca_file = os.environ.get("AWS_CA_BUNDLE")
    if ca_file:
        client["root_certificate"] = read_text(absolute_path(ca_file))
    return client


def is_amazon(endpoint: str) -> bool:
    """Return whether an S3 endpoint, which is empty by default, is Amazon's own."""
    host = urlsplit(endpoint).hostname
    return host is None or host.endswith(".amazonaws.com")


def _name(setting: str) -> str:
    """Return a setting's canonical name, without a provider's prefix."""
    name = re.sub("^(aws|google|azure_storage|azure)_", "", unquote(setting).lower())
    return ALIASES.get(name, name)


def _check_headers(scheme: str, config: dict[str, str]) -> None:
    """Reject the values that cannot go into an HTTP header, on which obstore panics."""
    for name, variables in HEADER_VARIABLES.get(scheme, {}).items():
        if name == "session_token" and "access_key_id" in config:
            variables = ()  # The environment's token is not used with the URL's keys.
        values = {variable: os.environ.get(variable, "") for variable in variables}
        if name in config:
            values = {name: config[name]}
        for source, value in values.items():
            if re.search(r"[\x00-\x1f\x7f]|^ | $", value):
                raise ConfigError(
                    f"archive: {source} has a line break, or a space at an end; remove it "
                    "('echo' adds a line break, and 'printf %s' does not)"
                )


def _set_endpoint(scheme: str, config: dict[str, str]) -> str:
    """Check the effective endpoint, put it into ``config``, and return it or ""."""
    variables = [name for name in ENDPOINT_VARIABLES[scheme] if name in os.environ]
    if (endpoint := config.pop("endpoint", None)) is not None:
        source = "endpoint"
    elif variables:
        source, endpoint = variables[0], os.environ[variables[0]]
    else:
        return ""
    if not _is_http_url(endpoint):
        raise ConfigError(
            f"archive: {source} is {endpoint!r}; write https://HOST or http://HOST:PORT"
        )
    config["base_url" if scheme == "gs" else "endpoint"] = endpoint
    if scheme == "az" and source == "endpoint":
        # A variable could otherwise send the requests to Azure's emulator instead.
        config.setdefault("use_emulator", "false")
    return endpoint


def _is_http_url(text: str) -> bool:
    try:
        port = urlsplit(text).port  # None if there is none.
    except ValueError:
        return False
    pattern = r"https?://[\w.:@%\[\]-]+(/[!-~]*)?"
    return port != 0 and bool(re.fullmatch(pattern, text, re.ASCII))


def _credentials(scheme: str, config: dict[str, str]) -> dict[str, Any] | None:
    """Return the URL's keys or token, or None if it has neither.

    The result has the form that obstore expects from a credential provider.
    """
    found: dict[str, Any] = {}
    has_account = any(re.match("service_account|application_cred", n) for n in config)
    if scheme == "s3" and set(USER_KEYS[scheme]) <= set(config):
        found = {name: config[name] for name in USER_KEYS[scheme]}
        found["token"] = config.get("session_token")
    elif token := config.get("token") or config.get("bearer_token"):
        found = {"token": token}
    elif scheme == "az" and "account_key" in config:
        found = {"access_key": config["account_key"]}
    elif scheme == "az" and "sas_key" in config:
        found = {"sas_token": config["sas_key"]}
    elif has_account and "GOOGLE_BEARER_TOKEN" in os.environ:
        # A Google account in the URL is left for obstore to load, but obstore would
        # prefer this variable to it.
        raise ConfigError(
            "archive: GOOGLE_BEARER_TOKEN would replace the URL's account; unset it"
        )
    return found | {"expires_at": None} if found else None
