"""``revstore ctl endpoint, alarm, defrag``."""

from __future__ import annotations

import asyncio
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable
from operator import itemgetter
from typing import Any

import click
from msgspec.structs import asdict

from revstore import errors
from revstore.cli import output
from revstore.client import Alarm
from revstore.client.raw import RANGE, STATUS, CallOptions, decode_status
from revstore.errors import ApiError, RevstoreError, UsageError
from revstore.interfaces.plugin_tools import absolute_path, escape
from revstore.proto import rpc_pb2
from revstore_commands.ctl.commands import CONNECTION_OPTIONS, Flags, simple
from revstore_commands.ctl.commands.session import Session, command, display, execute
from revstore_commands.ctl.commands.stored import (
    MEMBER_OPTIONS,
    maybe_use_shared,
    take_member_flags,
)
from revstore_commands.ctl.commands.values import format_size

Report = dict[str, Any]
"""The JSON output for one endpoint. It has an "error" key if the query failed."""

_cluster_option = click.option("--cluster", is_flag=True, help="Query all members.")


@click.group()
def endpoint() -> None:
    """Show endpoint status, health or hash."""


async def _query_all(
    session: Session, cluster: bool, query: Callable[[str], Awaitable[Report]]
) -> list[Report]:
    async def report(url: str) -> Report:
        try:
            return {"endpoint": url, **await query(url)}
        except RevstoreError as error:
            reason = str(error).removeprefix(f"cannot connect to {url}: ")
            return {"endpoint": url, "error": reason}

    return await asyncio.gather(*map(report, await session.use_endpoints(cluster)))


def _print_reports(
    session: Session,
    reports: list[Report],
    columns: dict[str, Callable[[Report], Any]],
    simple_line: Callable[[Report], str],
) -> int:
    """Print a table of the successes, then the failures; return the exit code."""
    failures = [report for report in reports if "error" in report]
    rows = [
        [
            display(report["endpoint"]),
            *(display(str(cell(report))) for cell in columns.values()),
        ]
        for report in reports
        if report not in failures
    ]
    lines = [simple_line(report) for report in reports if report not in failures]
    session.print(reports, *output.table(["ENDPOINT", *columns], rows), simple=lines)
    if not session.as_json:
        for report in failures:
            output.error(escape(f"{report['endpoint']}: {report['error']}"))
    return output.FAILURE if failures else output.OK


@command(endpoint, "status", wait=False)
@_cluster_option
async def status(session: Session, cluster: bool) -> int:
    """Show the version, database size, role and Raft index; exit code 1 on failure."""
    options = CallOptions(timeout_s=session.flags.command_timeout)
    request = rpc_pb2.StatusRequest()
    lines = {}

    async def query(url: str) -> Report:
        response = await session.client.call_endpoint(url, STATUS, request, options)
        lines[url], status = simple.status(url, response), decode_status(response)
        return asdict(status) | {
            "member_id": f"{status.member_id:x}",
            "leader": f"{status.leader:x}" if status.leader else "",
            "is_leader": status.is_leader,
        }

    columns: dict[str, Callable[[Report], Any]] = {
        "ID": itemgetter("member_id"),
        "VERSION": itemgetter("version"),
        "DB SIZE": lambda report: format_size(report["db_size"]),
        "IN USE": lambda report: format_size(report["db_size_in_use"]),
        "ROLE": _role,
        "TERM": itemgetter("raft_term"),
        "INDEX": itemgetter("raft_index"),
        "APPLIED": itemgetter("raft_applied_index"),
        "REVISION": itemgetter("revision"),
        "ERRORS": lambda report: ", ".join(report["errors"]) or "-",
    }
    reports = await _query_all(session, cluster, query)
    return _print_reports(session, reports, columns, lambda r: lines[r["endpoint"]])


def _role(report: Report) -> str:
    if report["is_leader"]:
        return "leader"
    if report["is_learner"]:
        return "learner"
    return "follower" if report["leader"] else "no leader"


@command(endpoint, "health", wait=False)
@_cluster_option
async def health(session: Session, cluster: bool) -> int:
    """Check that each endpoint serves reads; exit code 1 if any does not.

    A member is healthy if it can serve a linearizable read and no alarm is active.
    """
    options = CallOptions(timeout_s=session.flags.command_timeout)
    request = rpc_pb2.RangeRequest(key=b"health")  # The same key that etcdctl reads.

    async def query(url: str) -> Report:
        started_at = time.monotonic()
        try:
            await session.client.call_endpoint(url, RANGE, request, options)
        except ApiError as error:
            # As in etcdctl, "permission denied" counts as healthy, because the member
            # needs a quorum to return it.
            if error != errors.PERMISSION_DENIED:
                raise
        took_s = round(time.monotonic() - started_at, 6)
        status = await session.client.maintenance.status(url)
        alarms = ", ".join(text for text in status.errors if "alarm" in text)
        return {"error": f"alarm: {alarms}"} if alarms else {"took_s": took_s}

    reports = await _query_all(session, cluster, query)
    rows: list[tuple[str, ...]] = []
    lines = []
    for report in reports:
        report["healthy"] = "error" not in report
        if report["healthy"]:
            took = f"{report['took_s'] * 1000:.1f} ms"
            rows.append((display(report["endpoint"]), "healthy", took, "-"))
            lines.append(
                f"{display(report['endpoint'])} is healthy: successfully committed "
                f"proposal: took = {simple.elapsed(report['took_s'])}"
            )
        else:
            cells = report["endpoint"], "unhealthy", "-", report["error"]
            rows.append(tuple(map(display, cells)))
            if session.as_simple:
                failure = f"is unhealthy: failed to commit proposal: {report['error']}"
                click.echo(escape(f"{report['endpoint']} {failure}"), err=True)
    table = output.table(("ENDPOINT", "HEALTH", "TOOK", "ERROR"), rows)
    session.print(reports, *table, simple=lines)
    return output.OK if all(report["healthy"] for report in reports) else output.FAILURE


@command(endpoint, "hashkv", wait=False)
@_cluster_option
@click.option("--rev", default=0, help="Revision to hash (default: current).")
async def hashkv(session: Session, cluster: bool, rev: int) -> int:
    """Compare history hashes; exit code 1 if they differ or a query fails."""
    # Hashes are comparable only if the revision and the compact revision both match.
    hashes: dict[tuple[int, int], set[int]] = defaultdict(set)

    async def query(url: str) -> Report:
        result = await session.client.maintenance.hash_kv(rev, url)
        hashes[result.revision, result.compact_revision].add(result.hash)
        return asdict(result)

    columns: dict[str, Callable[[Report], Any]] = {
        "HASH": itemgetter("hash"),
        "REVISION": itemgetter("revision"),
        "COMPACTED": itemgetter("compact_revision"),
    }
    reports = await _query_all(session, cluster, query)
    cells = itemgetter("endpoint", "hash", "revision")
    code = _print_reports(session, reports, columns, lambda r: simple.row(*cells(r)))
    if any(len(values) > 1 for values in hashes.values()):
        output.error(
            "members have different hashes at the same revision, so one is corrupt; "
            "stop writing and compare them against a snapshot"
        )
        return output.FAILURE
    return code


@click.group()
def alarm() -> None:
    """List and disarm alarms."""


@command(alarm, "list")
async def list_alarms(session: Session) -> None:
    """List active alarms."""
    _print_alarms(session, await session.client.maintenance.alarms())


@command(alarm, "disarm")
async def disarm(session: Session) -> None:
    """Disarm all alarms and print them."""
    _print_alarms(session, await session.client.maintenance.disarm())


def _print_alarms(session: Session, alarms: tuple[Alarm, ...]) -> None:
    document = [{"member_id": f"{a.member_id:x}", "alarm": a.kind} for a in alarms]
    lines = [f"memberID:{a.member_id:x} alarm:{a.kind}" for a in alarms]
    decimal = [f"memberID:{a.member_id} alarm:{a.kind}" for a in alarms]
    session.print(document, *lines, simple=decimal)


@click.command(params=[*CONNECTION_OPTIONS, *MEMBER_OPTIONS])
@click.option("--cluster", is_flag=True, help="Defragment all members, one at a time.")
@click.option(
    "--data-dir", metavar="PATH", help="Defragment a stopped member or a shared store."
)
@click.make_pass_decorator(Flags, ensure=True)
def defrag(flags: Flags, /, cluster: bool, data_dir: str | None, **member: Any) -> int:
    """Reclaim unused disk space, one member at a time."""
    given = take_member_flags(member, data_dir)
    if data_dir is None or maybe_use_shared(flags, data_dir):
        return execute(lambda session: _defrag_online(session, cluster))
    if cluster:
        raise UsageError("--data-dir and --cluster are mutually exclusive")
    from revstore.cli.files import defragment_directory

    before, after = defragment_directory(absolute_path(data_dir), given)
    text = f"defragmented {data_dir} from {format_size(before)} to {format_size(after)}"
    output.result(flags.output == "json", {"before": before, "after": after}, [text])
    return output.OK


async def _defrag_online(session: Session, cluster: bool) -> int:
    urls = await session.use_endpoints(cluster)
    finished = []
    for url in urls:
        started_at = time.monotonic()
        try:
            await session.client.maintenance.defragment(url)
        except RevstoreError as error:
            output.error(escape(f"{url}: {error}"))
        else:
            finished.append(url)
            if session.as_simple:
                took = simple.elapsed(time.monotonic() - started_at)
                text = f"Finished defragmenting etcd member[{url}]. took {took}"
                click.echo(display(text))
            elif not session.as_json:
                click.echo(f"defragmented {display(url)}")
    session.print({"defragmented": finished})
    return output.OK if len(finished) == len(urls) else output.FAILURE
