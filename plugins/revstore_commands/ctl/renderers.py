"""Offers a value to the installed renderers, and limits the time that each may use."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from hashlib import sha256

from revstore.hookspecs import ProposedWrite, RendererPlugin
from revstore_commands.ctl.render_process import Call, RenderProcess, Reply

LAYERS_MAX = 4
HEX_BYTES_MAX = 4096
CALL_S, BYTE_S = 0.001, 4e-6
"""A call's allowance: the time that it may take without using up credit."""
OVERRUN_S, CALL_S_MAX = 2.0, 10.0
"""A call is stopped this long after its allowance, and after this long in any case."""
CREDIT_S, REFILL_RATE = 3.0, 0.05
"""A token bucket for each renderer's time beyond its allowance."""
SLOW_FAILURE_S, RETRY_S = 0.1, 300.0
"""A call that fails this far beyond its allowance is not repeated for a while."""
WITHHELD = "(this value cannot be rendered, and is hidden because it may be secret)"


@dataclass
class Outcome:
    """A value as text, after all of its layers."""

    text: str = ""
    formats: list[str] = field(default_factory=list)
    hidden: dict[str, bytes] = field(default_factory=dict)
    """A digest of each hidden part."""
    is_cut: bool = False
    has_failed: bool = False
    """True if a renderer failed or was skipped, so that this is a fallback."""


@dataclass
class _Renderer:
    plugin: RendererPlugin
    refilled_at: float
    credit_s: float = CREDIT_S
    has_warned: bool = False
    retry_at: dict[int, float] = field(default_factory=dict)
    """The slow failures, by the hash of their arguments."""


class Renderers:
    """Renders values, one at a time; thread-safe."""

    def __init__(
        self,
        plugins: Sequence[RendererPlugin],
        warn: Callable[[str], None],
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self.process = RenderProcess()
        self._renderers = [_Renderer(plugin, clock()) for plugin in plugins]
        self._markers = [marker for each in plugins for marker in each.secret_markers]
        self._warn, self._clock, self._lock = warn, clock, threading.Lock()

    def render(self, key: bytes, value: bytes, reveal: bool) -> Outcome:
        """Return an outcome, without formats if the value is best shown as it is."""
        outcome = Outcome()
        for _ in range(LAYERS_MAX):
            with self._lock:
                name, reply, has_failed = self._offer(key, value, reveal)
            outcome.has_failed |= has_failed
            if reply.text is None and reply.content is None:
                return self._fall_back(outcome, key, value, has_failed, reveal)
            outcome.formats.append(name)
            outcome.hidden |= reply.hidden
            outcome.is_cut |= reply.is_cut
            if reply.content is None:
                outcome.text = reply.text or ""
                return outcome
            value = reply.content
        return self._fall_back(outcome, key, value, True, reveal)

    def check(self, write: ProposedWrite) -> list[str]:
        """Return the objections to a write. A check that fails is one, too."""
        reasons = []
        values = (write.value or b"") + (write.old or b"")
        for renderer in self._renderers:
            plugin = renderer.plugin
            if plugin.check and _is_marked(write.key, values, plugin.check_markers):
                with self._lock:
                    reply = self._call(renderer, write.key, values, False, write)
                if reply.error:
                    reasons.append(f"the renderer {plugin.name!r} could not check this")
                elif reply.text:
                    reasons.append(reply.text)
        return reasons

    def may_be_secret(self, key: bytes, value: bytes) -> bool:
        return _is_marked(key, value, self._markers)

    def _offer(self, key: bytes, value: bytes, reveal: bool) -> tuple[str, Reply, bool]:
        """Return the first result with its name, and True if a renderer failed."""
        has_failed = False
        for renderer in self._renderers:
            plugin = renderer.plugin
            is_marked = _is_marked(key, value, plugin.secret_markers)
            if not (is_marked or value.startswith(plugin.prefixes)):
                continue
            reply = self._call(renderer, key, value, reveal)
            if reply.text is not None or reply.content is not None:
                return plugin.name, reply, has_failed
            if reply.error:
                has_failed = True
                if is_marked and not reveal:
                    break  # The next renderer would show what this one hides.
        return "", Reply(), has_failed

    def _call(
        self,
        renderer: _Renderer,
        key: bytes,
        value: bytes,
        reveal: bool,
        write: ProposedWrite | None = None,
    ) -> Reply:
        now = self._clock()
        refill_s, renderer.refilled_at = (now - renderer.refilled_at) * REFILL_RATE, now
        renderer.credit_s = min(renderer.credit_s + refill_s, CREDIT_S)
        arguments = hash((key, value, reveal, write))
        if renderer.retry_at.get(arguments, now) > now:
            reply = Reply(error="it failed on this value before")
        elif renderer.credit_s <= 0:
            reply = Reply(error="it is too slow, and is skipped for a while")
        else:
            allowance_s = min(CALL_S + BYTE_S * len(value), CALL_S_MAX - OVERRUN_S)
            timeout_s = allowance_s + OVERRUN_S
            if write is None:
                call = Call(renderer.plugin.target, key, value, reveal, timeout_s)
            else:
                call = Call(renderer.plugin.check, b"", b"", False, timeout_s, write)
            reply = self.process.call(call)
            renderer.credit_s += allowance_s - reply.spent_s
            if reply.error and reply.spent_s > allowance_s + SLOW_FAILURE_S:
                waiting = {a: at for a, at in renderer.retry_at.items() if at > now}
                renderer.retry_at = waiting | {arguments: now + RETRY_S}
        if reply.error and not renderer.has_warned:
            renderer.has_warned = True
            # An exception's arguments can quote the value.
            is_secret = not reveal and self.may_be_secret(key, value)
            reason = reply.error.partition("(")[0] if is_secret else reply.error
            self._warn(f"the renderer {renderer.plugin.name!r} failed: {reason}")
        return reply

    def _fall_back(
        self, outcome: Outcome, key: bytes, value: bytes, has_failed: bool, reveal: bool
    ) -> Outcome:
        """Complete an outcome with the bytes that no renderer turned into text."""
        if has_failed and not reveal and self.may_be_secret(key, value):
            outcome.text = WITHHELD
            outcome.formats.append("hidden")
            outcome.hidden["the whole value"] = sha256(value).digest()
        elif (text := to_text(value, outcome.is_cut)) is not None:
            outcome.text = text
        elif has_failed or outcome.formats:
            outcome.text = _hex_dump(value[:HEX_BYTES_MAX])
            outcome.formats.append("hex")
            outcome.is_cut |= len(value) > HEX_BYTES_MAX
        return outcome


def to_text(value: bytes, is_cut: bool = False) -> str | None:
    """Return the value as text, or None if it is binary."""
    try:
        text = value.decode()
    except UnicodeDecodeError as error:
        if not (is_cut and error.reason == "unexpected end of data"):
            return None
        text = value[: error.start].decode()
    return None if "\0" in text else text


def _is_marked(key: bytes, value: bytes, markers: Sequence[bytes]) -> bool:
    return any(marker in key or marker in value for marker in markers)


def _hex_dump(value: bytes) -> str:
    rows = range(0, len(value), 16)
    return "\n".join(f"{at:08x}  {value[at : at + 16].hex(' ')}" for at in rows)
