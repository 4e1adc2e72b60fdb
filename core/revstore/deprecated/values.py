"""Class decorators that add the old attributes of the library's values."""

from __future__ import annotations

import operator
from collections.abc import Callable
from typing import Any, TypeVar

from revstore.deprecated.arguments import Args, Keywords
from revstore.deprecated.warn import renamed, warn
from revstore.errors import UsageError
from revstore.proto import rpc_pb2

C = TypeVar("C", bound=type[Any])

_OPERATORS = {"=": "EQUAL", "!=": "NOT_EQUAL", "<": "LESS", ">": "GREATER"}
_TARGETS = {
    "version": "VERSION",
    "create_revision": "CREATE",
    "mod_revision": "MOD",
    "value": "VALUE",
    "lease": "LEASE",
}
_USE_METHODS = "use Compare.version(), Compare.value() and the like"


def old_put_result(cls: C) -> C:
    """Let a ``PutResult`` stand for its revision, which ``put_many`` used to return."""
    for name in ("eq", "ne", "lt", "le", "gt", "ge"):
        method = f"__{name}__"
        setattr(cls, method, _comparison(getattr(operator, name), getattr(cls, method)))
    for name in ("add", "sub", "mul", "floordiv", "mod"):
        function = getattr(operator, name)
        setattr(cls, f"__{name}__", _arithmetic(function, reflected=False))
        setattr(cls, f"__r{name}__", _arithmetic(function, reflected=True))
    cls.__index__ = _revision
    cls.__format__ = _format  # type: ignore[assignment]  # replaces a method
    return cls


def _format(result: Any, spec: str) -> str:
    return format(_revision(result), spec) if spec else str(result)


def _revision(result: Any) -> int:
    warn("using the result of put_many() as a number", "use result.revision")
    return int(result.revision)


def _comparison(compare: Callable[..., Any], today: Callable[..., Any]) -> Any:
    def method(self: Any, other: Any) -> Any:
        both_results = type(other) is type(self)
        if isinstance(other, int) or (
            both_results and compare not in (operator.eq, operator.ne)
        ):
            return compare(_revision(self), other.revision if both_results else other)
        return today(self, other)

    return method


def _arithmetic(function: Callable[..., Any], *, reflected: bool) -> Any:
    def method(self: Any, other: Any) -> Any:
        if type(other) is type(self):
            other = other.revision
        if not isinstance(other, int | float):
            return NotImplemented
        operands = (_revision(self), other)
        return function(*(reversed(operands) if reflected else operands))

    return method


def old_txn_result(cls: C) -> C:
    """Decorate ``TxnResult``."""

    def translate(args: Args, keywords: Keywords) -> Args:
        if "answers" in keywords and "results" not in keywords:
            warn("TxnResult(answers=)", "use results=")
            keywords["results"] = keywords.pop("answers")
        return args

    cls._translate_old = staticmethod(translate)
    cls.answers = renamed("TxnResult.answers", "use results", lambda x: x.results)
    return cls


def old_compare(cls: C) -> C:
    """Decorate ``Compare``, which used to wrap a protobuf message."""
    cls._translate_old = staticmethod(_from_message)
    cls.message = renamed(
        "Compare.message", "use key, operator, field and operand", _to_message
    )
    return cls


def _from_message(args: Args, keywords: Keywords) -> Args:
    given = [*args, *keywords.values()]
    if len(given) != 1 or not isinstance(message := given[0], rpc_pb2.Compare):
        return args
    warn("Compare(message)", _USE_METHODS)
    if message.range_end:
        raise UsageError(f"a Compare tests one key, not a range; {_USE_METHODS}")
    keywords.pop("message", None)
    symbol = _key_of(_OPERATORS, message.CompareResult.Name(message.result))
    field = _key_of(_TARGETS, message.CompareTarget.Name(message.target))
    return message.key, symbol, field, getattr(message, field)


def _key_of(table: dict[str, str], wanted: str) -> str:
    return next(key for key, value in table.items() if value == wanted)


def _to_message(compare: Any) -> rpc_pb2.Compare:
    key, operand = (
        x.encode() if isinstance(x, str) else x for x in (compare.key, compare.operand)
    )
    fields: Keywords = {
        "result": _OPERATORS[compare.operator],
        "target": _TARGETS[compare.field],
        compare.field: operand,
    }
    return rpc_pb2.Compare(key=key, **fields)
