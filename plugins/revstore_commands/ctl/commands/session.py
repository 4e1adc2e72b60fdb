"""Connects ``revstore ctl`` commands to the cluster and reports their errors."""

from __future__ import annotations

import asyncio
import functools
import getpass
import sys
from collections.abc import Awaitable, Callable, Iterable
from contextlib import nullcontext
from dataclasses import dataclass
from typing import Any

import click
from google.protobuf.message import Message

from revstore import KeyValue, errors
from revstore.cli import output
from revstore.client import AsyncClient, OutcomeUnknown, connect
from revstore.client.raw import (
    CallOptions,
    Method,
    Response,
    connection_of,
    parse_endpoints,
    preferred_urls,
)
from revstore.errors import ApiError, RevstoreError, Unavailable, UsageError
from revstore.interfaces.channel import ChannelTls
from revstore.interfaces.plugin_tools import escape, split_url
from revstore_commands.ctl.commands import CONNECTION_OPTIONS, DEFAULT_ENDPOINT, Flags
from revstore_commands.ctl.commands.stored import (
    SHARED_OPTION,
    STORED_OPTIONS,
    flags_for_stored,
)

Line = str | bytes

CALLS_PER_COMMAND_MAX = 4
"""A command's total time limit, as a multiple of the per-call --command-timeout."""

_SEE_HEALTH = "see 'revstore ctl endpoint health --cluster'"
HINTS = {
    errors.USER_EMPTY.message: "authentication is enabled: set --user NAME",
    errors.AUTH_FAILED.message: "check the user name and password",
    errors.AUTHENTICATOR_FAILED.message: (
        "the member's log has the cause; users with a local password can still log in"
    ),
    errors.PERMISSION_DENIED.message: (
        "grant the permission to one of the user's roles ('revstore ctl role "
        "grant-permission'), or use another user; maintenance needs the root role"
    ),
    errors.NO_LEADER.message: f"a majority of members must be reachable; {_SEE_HEALTH}",
    errors.TIMEOUT.message: f"the request was not committed in time; {_SEE_HEALTH}",
    errors.NO_SPACE.message: (
        "delete keys and compact, or raise --quota-backend-bytes or free up the disk "
        "on the servers; if the alarm stays, run 'revstore ctl alarm disarm'"
    ),
    errors.COMPACTED.message: "use a newer revision; older ones were compacted",
    errors.FUTURE_REV.message: "the revision does not exist yet",
    errors.LEASE_NOT_FOUND.message: "the lease expired or was revoked; grant a new one",
    errors.MEMBER_NOT_FOUND.message: "'revstore ctl member list' shows the member IDs",
    errors.BAD_LEADER_TRANSFEREE.message: (
        "the target must be another voter: see 'revstore ctl member list'"
    ),
    errors.LEARNER_NOT_READY.message: "retry once the learner has caught up",
    errors.MEMBER_NOT_ENOUGH_STARTED.message: f"start more members; {_SEE_HEALTH}",
    errors.UNHEALTHY.message: (
        "too few members have been connected to the leader for a while; retry if they "
        f"have just started, or {_SEE_HEALTH}"
    ),
    errors.NOT_LEADER.message: (
        "include the leader's endpoint: see 'revstore ctl endpoint status --cluster'"
    ),
    errors.TOO_MANY_REQUESTS.message: (
        "the member is overloaded, or the user has a limit: see 'revstore ctl limit list'"
    ),
    errors.AUTH_NOT_ENABLED.message: "authentication is disabled; omit --user",
}
"""Hints, keyed by error message."""

_STILL_STARTING = (
    "the member may be starting or waiting for its cluster: see its /readyz and its "
    "log; otherwise this port serves only HTTP/1.1"
)
CONNECTION_HINTS = {
    "does not accept gRPC calls": _STILL_STARTING,
    "the first frame is not SETTINGS": _STILL_STARTING,
    "WRONG_VERSION_NUMBER": (
        "the server has no TLS on that port; use http://, and remove the TLS flags and "
        "variables, such as ETCDCTL_CACERT"
    ),
    "CERTIFICATE_VERIFY_FAILED": (
        "set --cacert to the CA that signed the server's certificate, and "
        "--server-name if it was issued for a different host name"
    ),
    "the other side closed it": (
        "the server may require TLS (https:// or tcps://), a client certificate "
        "(--cert, --key), or the other transport (http:// or tcp://)"
    ),
}
"""Hints for unreachable endpoints, keyed by a part of the error; the first one wins."""


def display(data: bytes | str, *, multiline: bool = False) -> str:
    """Return another client's key, value or name as text, escaped for a terminal."""
    if sys.stdout.isatty():
        return escape(data, multiline=multiline)
    return data if isinstance(data, str) else data.decode(errors="backslashreplace")


def to_hex(raw: bytes) -> str:
    """Escape every byte, for --hex."""
    return "".join(f"\\x{byte:02x}" for byte in raw)


def escaper(flags: Flags) -> Callable[[bytes], str]:
    """Return the formatter for reports, which escape keys in a pipe too."""
    return to_hex if flags.hex else escape


@dataclass
class Session:
    """The client and flags for a running command."""

    client: AsyncClient
    flags: Flags

    @property
    def as_json(self) -> bool:
        return self.flags.output == "json"

    async def use_endpoints(self, whole_cluster: bool) -> tuple[str, ...]:
        """Return the endpoints in use, first switching to all members if asked to."""
        if whole_cluster:
            members = await self.client.cluster.members()
            for member in members:
                usable = preferred_urls([member], self.client.endpoints)
                if member.client_urls and not usable:
                    # Leaving it out would report a success for part of the cluster.
                    raise UsageError(
                        f"member {member.id:x} advertises no client URL with TLS; list "
                        "the members in --endpoints instead of using --cluster, or "
                        "correct its --advertise-client-urls"
                    )
            urls = preferred_urls(members, self.client.endpoints)
            if not urls:
                raise UsageError("no member has a client URL; use --endpoints instead")
            self.client.use_endpoints(urls)
        return self.client.endpoints

    @property
    def as_simple(self) -> bool:
        return self.flags.output == "simple"

    def print(
        self, document: Any, *lines: Line, simple: Iterable[Line] | None = None
    ) -> None:
        """Print ``document`` as JSON, or ``lines``; ``simple`` is etcdctl's version."""
        if self.as_json:
            output.result(True, document, ())
            return
        for line in simple if self.as_simple and simple is not None else lines:
            click.echo(line)

    def show(self, raw: bytes, *, multiline: bool = False) -> Line:
        """Format a key or a value. Simple output to a file or pipe keeps every byte."""
        if self.flags.hex:
            return to_hex(raw)
        if self.as_simple and not sys.stdout.isatty():
            return raw
        return display(raw, multiline=multiline)

    def pair_lines(self, *pairs: KeyValue | None) -> list[Line]:
        """Return alternating key and value lines, as etcdctl prints them."""
        return [
            line
            for pair in filter(None, pairs)
            for line in (self.show(pair.key), self.show(pair.value, multiline=True))
        ]

    async def call(self, method: Method[Response], request: Message) -> Response:
        """Send a request that the client has no method for, to any endpoint."""
        options = CallOptions(timeout_s=self.flags.command_timeout)
        return await connection_of(self.client).caller.call(method, request, options)


CommandFunction = Callable[..., Awaitable[int | None]]


def command(
    group: click.Group | None,
    name: str,
    *,
    wait: bool = True,
    unbounded: bool | Callable[[dict[str, Any]], bool] = False,
    stored: bool = False,
) -> Callable[[CommandFunction], click.Command]:
    """Turn a coroutine function into a click command; see ``execute``.

    With ``stored``, the command can read a backup or a stopped member instead.
    """

    def decorate(function: CommandFunction) -> click.Command:
        @click.command(name)
        @functools.wraps(function)
        def callback(**arguments: Any) -> int:
            flags = click.get_current_context().ensure_object(Flags)
            source = (
                flags_for_stored(arguments, flags) if stored else nullcontext(flags)
            )
            with source as flags:
                bound = functools.partial(function, **arguments)
                is_long = unbounded(arguments) if callable(unbounded) else unbounded
                return execute(bound, wait=wait, unbounded=is_long, flags=flags)

        callback.params += STORED_OPTIONS * stored
        with_connection_options(callback)
        if group is not None:
            group.add_command(callback)
        return callback

    return decorate


def with_connection_options(callback: click.Command) -> click.Command:
    """Add the connection flags after a command's own options."""
    if not any("--data-dir" in option.opts for option in callback.params):
        callback.params.append(SHARED_OPTION)
    callback.params += CONNECTION_OPTIONS
    return callback


def execute(
    function: CommandFunction,
    *,
    wait: bool = True,
    unbounded: bool = False,
    flags: Flags | None = None,
) -> int:
    """Connect, call ``function`` with a ``Session``, and return the exit code.

    ``wait`` first waits for an endpoint to respond. ``unbounded`` disables the timeout.
    """
    flags = flags or click.get_current_context().ensure_object(Flags)
    for url in flags.endpoints.split(","):
        if "@" in url:
            split_url(url)  # This keeps its password out of the error.
    tls = tls_for(flags)
    user, password = credentials_for(flags)
    limit = None if unbounded else CALLS_PER_COMMAND_MAX * flags.command_timeout

    async def run() -> int:
        client = await connect(
            parse_endpoints(flags.endpoints or DEFAULT_ENDPOINT, secure=bool(tls)),
            user=user,
            password=password,
            tls=tls,
            timeout_s=flags.command_timeout,
            connect_timeout_s=flags.dial_timeout,
            wait=wait,
        )
        try:
            async with client, asyncio.timeout(limit):
                return await function(Session(client, flags)) or output.OK
        except TimeoutError:
            raise Unavailable("the command timed out") from None

    try:
        return asyncio.run(run())
    except UsageError:
        raise
    except UnicodeEncodeError as error:
        if error.encoding != "utf-8":
            raise
        # Python passes such an argument's bytes as surrogates.
        raise UsageError(f"'{escape(error.object[:200])}' is not UTF-8") from None
    except RevstoreError as error:
        output.exception(error)
        if text := hint(error):
            click.echo(f"hint: {text}", err=True)
        return output.FAILURE


def hint(error: RevstoreError) -> str:
    """Return a hint for an error, or an empty string."""
    if isinstance(error, OutcomeUnknown):
        return (
            "the request was sent but not acknowledged: it may have been applied, or "
            "may still be; check before retrying"
        )
    if isinstance(error, Unavailable):
        cause = error.__cause__
        if isinstance(cause, ApiError) and cause.message in HINTS:
            return HINTS[cause.message]
        for part, text in CONNECTION_HINTS.items():
            if part in str(error):
                return text
        return "check --endpoints, and that the servers are running and reachable"
    if isinstance(error, ApiError):
        return HINTS.get(error.message, "")
    return ""


def tls_for(flags: Flags) -> ChannelTls | None:
    """Return the TLS settings, or None if no flag asks for TLS."""
    tls = ChannelTls(
        trusted_ca_file=flags.cacert,
        cert_file=flags.cert,
        key_file=flags.key,
        server_name=flags.server_name,
        insecure_skip_verify=flags.insecure_skip_tls_verify,
    )
    return None if tls == ChannelTls() and flags.insecure_transport else tls


def ask_password(prompt: str, flag: str) -> str:
    """Prompt for a password. ``flag`` is the one that passes it without a prompt."""
    try:
        return getpass.getpass(prompt)
    except EOFError:
        raise UsageError(f"no password was entered; in a script, pass {flag}") from None


def credentials_for(flags: Flags) -> tuple[str, str]:
    """Return the user and the password, prompting for the password if needed."""
    user, colon, password = flags.user.partition(":")
    if not colon and flags.password is not None:
        password = flags.password
    elif not colon and user:
        password = ask_password(f"password for {user}: ", "--password")
    if password and not user:
        raise UsageError("--password needs --user")
    return user, password
