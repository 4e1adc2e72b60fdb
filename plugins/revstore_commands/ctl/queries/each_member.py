"""Asks every member of a cluster a question that each can answer only for itself."""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Callable
from copy import copy
from dataclasses import dataclass, field, replace
from typing import Any, Generic, TypeVar

import msgspec
from google.protobuf.message import DecodeError
from google.protobuf.wrappers_pb2 import BytesValue

from revstore.activity.reports import MemberConnections, MemberReport, QuotaReport
from revstore.client import AsyncClient, Member
from revstore.client.raw import (
    Caller,
    CallOptions,
    Method,
    connection_of,
    preferred_urls,
)
from revstore.errors import ApiError, Code, RevstoreError, Unavailable
from revstore.interfaces.plugin_tools import escape

T = TypeVar("T")
R = TypeVar("R", bound=MemberReport | MemberConnections | QuotaReport)


class ActivityUnsupported(RevstoreError):  # noqa: N818 - like Unavailable
    """The server is etcd, or a revstore that does not report its activity."""


class MemberState(msgspec.Struct, frozen=True, kw_only=True):
    """A member that was asked. ``error`` is empty if it responded."""

    name: str
    id: str
    endpoint: str
    error: str


@dataclass(frozen=True)
class Question(Generic[T]):
    """A call whose messages are JSON."""

    method: Method[BytesValue]
    request: Callable[[str], object]
    """Returns the request, given the name under which a member knows this viewer."""
    response: type[T]
    timeout_s: float


@dataclass
class _Source(Generic[R]):
    """An endpoint and the outcome of its last question."""

    url: str
    caller: Caller | None
    """None until an advertised URL is first asked."""
    member_id: str = ""
    is_advertised: bool = False
    viewer: str = field(default_factory=lambda: secrets.token_hex(8))
    report: R | None = None
    error: RevstoreError | None = None


class EachMember(Generic[R]):
    """The client's endpoints, and with ``cluster``, the URLs of the other members."""

    def __init__(
        self,
        client: AsyncClient,
        *,
        cluster: bool,
        unsupported: str,
        last: Question[R] | None = None,
    ) -> None:
        """``unsupported`` describes a server without the method.

        ``last`` is sent to each member that will not be asked again.
        """
        self._caller = connection_of(client).caller
        self._cluster = cluster
        self._unsupported = unsupported
        self._last: Question[R] | None = last
        self._sources: list[_Source[R]] = [
            _Source(url, self._caller) for url in self._caller.pool.urls
        ]
        self._members: dict[str, Any] = {}

    async def ask(self, question: Question[R]) -> None:
        """Ask the known members, and then any others that their responses name."""
        await self._ask_each(self._sources, question)
        for source in self._sources:
            if source.report is not None:
                self._members = {m.id: m for m in source.report.members}
                break
        wanted = self._advertised_urls() if self._cluster else {}
        kept: dict[str, _Source[R]] = {}
        for source in self._sources:
            name = source.member_id or source.url
            is_stale = source.is_advertised and wanted.get(name) != source.url
            if is_stale or name in kept:
                await self._release([source])
            else:
                kept[name] = source
        new: list[_Source[R]] = [
            _Source(url, None, member_id, is_advertised=True)
            for member_id, url in wanted.items()
            if member_id not in kept and url not in kept
        ]
        self._sources = [*kept.values(), *new]
        await self._ask_each(new, replace(question, timeout_s=question.timeout_s / 2))

    async def ask_one(self, member_id: str, question: Question[T]) -> T:
        """Ask a member that has responded before. Raises: RevstoreError."""
        source = next(each for each in self._sources if each.member_id == member_id)
        return await self._call(source, question)

    def raise_unless_any_responded(self) -> None:
        failures = [source.error for source in self._sources if source.error]
        if len(failures) == len(self._sources):
            # A rejection says more than an endpoint that is down.
            error = min(failures, key=_is_outage)
            raise Unavailable(str(error)) if _is_outage(error) else error

    def outcomes(self) -> tuple[dict[str, R], list[MemberState]]:
        """Return the last responses by member name, and the state of every member."""
        reports: dict[str, R] = {}
        states = []
        for source in self._sources:
            member = self._members.get(source.member_id)
            name = (member.name or member.id) if member else escape(source.url)
            error = ""
            if source.report is not None:
                reports[source.member_id if name in reports else name] = source.report
            else:
                error = escape(str(getattr(source.error, "message", source.error)))
            url = escape(source.url)
            states.append(
                MemberState(name=name, id=source.member_id, endpoint=url, error=error)
            )
        return reports, states

    async def aclose(self) -> None:
        await self._release(self._sources)

    def _advertised_urls(self) -> dict[str, str]:
        urls = {}
        for member in self._members.values():
            # An unusable URL is kept, so that the member is shown with the reason.
            for url in (self._usable(member.client_urls) or member.client_urls)[:1]:
                urls[member.id] = url
        return urls

    def _usable(self, urls: tuple[str, ...]) -> tuple[str, ...]:
        return preferred_urls([Member(0, "", (), urls)], self._caller.pool.urls)

    async def _ask_each(self, sources: list[_Source[R]], question: Question[R]) -> None:
        async def ask(source: _Source[R]) -> None:
            try:
                report = await self._call(source, question)
                if source.is_advertised and report.member_id != source.member_id:
                    raise Unavailable(f"another server responds at {source.url}")
            except RevstoreError as error:
                source.report, source.error = None, error
            else:
                source.report, source.error = report, None
                source.member_id = report.member_id

        await asyncio.gather(*map(ask, sources))

    async def _call(self, source: _Source[R], question: Question[T]) -> T:
        url, options = source.url, CallOptions(timeout_s=question.timeout_s)
        if source.caller is None:
            if not self._usable((url,)):
                # A question carries root's token, and its response names keys or users.
                raise Unavailable(f"{url} has no TLS; add its https URL to --endpoints")
            # It keeps the client's login, but leaves the client's endpoints alone.
            pool = self._caller.pool.with_urls([url])
            source.caller = copy(self._caller)
            source.caller.pool = pool
        body = BytesValue(value=msgspec.json.encode(question.request(source.viewer)))
        try:
            response = await source.caller.call(question.method, body, options, url)
            return msgspec.json.decode(response.value, type=question.response)
        except (DecodeError, msgspec.MsgspecError) as error:
            raise Unavailable(f"{url} sent an invalid report: {error}") from error
        except ApiError as error:
            if error.code != Code.UNIMPLEMENTED:
                raise
            raise ActivityUnsupported(f"{url} {self._unsupported}") from None

    async def _release(self, sources: list[_Source[R]]) -> None:
        """Send the last question, and close the connections that were opened here."""
        try:
            if self._last is not None:
                responsive = [each for each in sources if each.report is not None]
                await self._ask_each(responsive, self._last)
        finally:
            for source in sources:
                if source.is_advertised and source.caller is not None:
                    await source.caller.pool.close()


def _is_outage(error: RevstoreError) -> bool:
    if isinstance(error, ApiError):
        return error.code in (Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED)
    return isinstance(error, Unavailable)
