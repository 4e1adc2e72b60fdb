"""``revstore ctl txn``: transactions in etcdctl's syntax."""

from __future__ import annotations

import re

from msgspec.structs import replace

from revstore import (
    Compare,
    Delete,
    DeleteResult,
    Get,
    Operation,
    Put,
    PutResult,
    RangeResult,
    TxnResult,
)
from revstore.errors import UsageError
from revstore_commands.ctl.commands import standard_input
from revstore_commands.ctl.commands.lost_leases import warn_if_leased, with_previous
from revstore_commands.ctl.commands.session import Line, Session, command
from revstore_commands.ctl.commands.values import pair_fields, parse_id

_COMPARISON = re.compile(
    r"""^(val|value|ver|version|mod|mod_revision|c|create|create_revision|lease)
    \(\s*"((?:[^"\\]|\\.)*)"\s*\)\s*(=|!=|<|>)\s*+"?((?:[^"\\]|\\.)*)"?$""",
    re.VERBOSE,
)
_LINE_END = re.compile(r"\r\r?\n|[\r\n]")
"""``str.splitlines`` would also split a value, as at U+2028 or a form feed."""
_WORD_PART = re.compile(
    r"""(?P<space>[ \t]+) | (?P<plain>[^ \t"'\\]+) | \\(?P<escaped>.)
    | '(?P<single>[^']*)' | "(?P<double>[^"\\]*+(?:\\.[^"\\]*+)*+)" | (?P<open>.)""",
    re.VERBOSE,
)
EXAMPLE = (
    'value("KEY") = "VALUE", version("KEY") > "0", mod("KEY") < "9", '
    'create("KEY") = "0" or lease("KEY") != "0"'
)


@command(None, "txn")
async def txn(session: Session) -> None:
    """Run a transaction read from standard input.

    The input has three parts, separated by blank lines: comparisons, operations to run
    if they all hold, and operations to run otherwise. A comparison looks like
    value("KEY") = "VALUE"; version, mod, create and lease compare numbers. The
    operations are get, put and del, as on the command line.
    """
    comparisons, *branches = parse(standard_input.read_text())

    async def write(with_prev: bool) -> TxnResult:
        asking = ([_ask_previous(op, with_prev) for op in ops] for ops in branches)
        return await session.client.txn(comparisons, *asking)

    result = await with_previous(write)
    lines: list[Line] = ["SUCCESS" if result.succeeded else "FAILURE"]
    responses: list[dict[str, object]] = []
    for response in result.results:
        if isinstance(response, RangeResult):
            lines += ["", *session.pair_lines(*response.kvs)]
            pairs = [pair_fields(pair) for pair in response.kvs]
            responses.append({"pairs": pairs, "count": response.count})
        elif isinstance(response, DeleteResult):
            lines += ["", str(response.deleted)]
            responses.append({"deleted": response.deleted})
        elif isinstance(response, PutResult):
            warn_if_leased(response.prev)
            lines += ["", "OK"]
            responses.append({"put": True})
    document = {"succeeded": result.succeeded, "revision": result.revision}
    session.print({**document, "responses": responses}, *lines)


def parse(text: str) -> tuple[list[Compare], list[Operation], list[Operation]]:
    """Parse a transaction, raising UsageError if it is malformed."""
    parts: list[list[str]] = [[], [], []]
    index = 0
    for line in map(str.strip, _LINE_END.split(text)):
        if not line:
            index += 1
        elif index < len(parts):
            parts[index].append(line)
        else:
            raise UsageError(
                "a transaction has three parts, separated by single blank lines: "
                "comparisons, success operations and failure operations"
            )
    return (
        [_parse_comparison(line) for line in parts[0]],
        [_parse_operation(line) for line in parts[1]],
        [_parse_operation(line) for line in parts[2]],
    )


def _ask_previous(operation: Operation, with_prev: bool) -> Operation:
    if isinstance(operation, Put) and operation.lease == 0:
        return replace(operation, prev_kv=with_prev)
    return operation


def _parse_comparison(line: str) -> Compare:
    match = _COMPARISON.match(line)
    if match is None:
        raise UsageError(f"{line!r} is not a comparison; expected {EXAMPLE}")
    target, key, operator, operand = match.groups()
    key, operand = (re.sub(r"\\(.)", r"\1", text) for text in (key, operand))
    if target in ("val", "value"):
        return Compare.value(key, operator, operand)
    if target == "lease":
        return Compare.lease(key, operator, parse_id(operand))
    try:
        number = int(operand)
    except ValueError:
        raise UsageError(f"{line!r}: {operand!r} is not a number") from None
    if target in ("ver", "version"):
        return Compare.version(key, operator, number)
    if target in ("mod", "mod_revision"):
        return Compare.mod(key, operator, number)
    return Compare.create(key, operator, number)


def _split_words(line: str) -> list[str]:
    """Split a line as a shell does. shlex takes a minute for a value of 1.5 MB."""
    words: list[list[str]] = [[]]
    for part in _WORD_PART.finditer(line):
        if part["open"]:
            raise UsageError(
                f"{line!r} cannot be parsed: a quote or an escape has no end"
            )
        if part["space"]:
            words.append([])
        elif part["double"]:
            words[-1].append(re.sub(r'\\(["\\])', r"\1", part["double"]))
        else:
            words[-1].append(part["plain"] or part["escaped"] or part["single"] or "")
    return ["".join(parts) for parts in words if parts]


def _parse_operation(line: str) -> Operation:
    words = _split_words(line)
    flags = {word for word in words if word.startswith("--")}
    name, *arguments = [word for word in words if not word.startswith("--")] or [""]
    lease = next((f.partition("=")[2] for f in flags if f.startswith("--lease=")), "0")
    unknown = {f for f in flags if f != "--prefix" and not f.startswith("--lease=")}
    if unknown:
        raise UsageError(f"{line!r}: unknown flag {', '.join(sorted(unknown))}")
    if name == "put" and len(arguments) == 2:
        return Put(arguments[0], arguments[1], lease=parse_id(lease))
    if name in ("get", "del") and len(arguments) in (1, 2):
        operation = Get if name == "get" else Delete
        if "--prefix" in flags:
            return operation(prefix=arguments[0])
        if len(arguments) == 2:
            return operation(start=arguments[0], end=arguments[1])
        return operation(arguments[0])
    raise UsageError(
        f"{line!r} is not an operation; expected put KEY VALUE, get KEY [END] "
        "[--prefix] or del KEY [END] [--prefix]"
    )
