"""Records a program that embeds a store, in all of its processes."""

from __future__ import annotations

import os
import signal
import subprocess
from collections import defaultdict
from collections.abc import Iterable, Sequence
from contextlib import suppress
from tempfile import NamedTemporaryFile

import msgspec

from revstore.errors import UsageError
from revstore_bench.record.observation import Observation
from revstore_library.embedded.recording.sample_file import (
    FILE_BYTES_MAX,
    NAMES_VARIABLE,
    SampleLine,
)
from revstore_library.embedded.settings import RECORD_VARIABLE

PASSED_ON = (signal.SIGTERM, signal.SIGHUP)


def observe_program(
    command: Sequence[str], names: bool = False
) -> tuple[Observation, int]:
    """Run a program until it ends; return its calls, and its exit status.

    The samples have checksums for prefixes, unless ``names`` is set.

    Raises:
        UsageError: it cannot be started, or has opened no store.
    """
    with NamedTemporaryFile(prefix="revstore-samples-") as file:
        variables = {RECORD_VARIABLE: file.name, NAMES_VARIABLE: "1" if names else ""}
        status = _run(command, {**os.environ, **variables})
        seen = read_samples(file)
        if file.tell() >= FILE_BYTES_MAX:
            seen.note("The samples filled their file, so the later calls are missing.")
    if not seen.states:
        raise UsageError(
            f"{command[0]} has ended with status {status}, and opened no store. It must "
            "call revstore.open, with this release of revstore, as this user and with "
            "the environment that it was given; for a client, record its server's URL"
        )
    return seen, status


def read_samples(lines: Iterable[bytes]) -> Observation:
    """Return the observation of the busiest store in a sample file."""
    stores: defaultdict[int, Observation] = defaultdict(Observation)
    started_at: dict[int, float] = {}
    attached_calls: defaultdict[int, float] = defaultdict(float)
    decode = msgspec.json.Decoder(SampleLine).decode
    for text in lines:
        try:
            line = decode(text)
        except msgspec.DecodeError:  # A full disk has cut it short.
            continue
        seen = stores[line.store]
        seen.seconds = line.at - started_at.setdefault(line.store, line.at)
        if line.is_attached:
            attached_calls[line.store] += sum(each.weight for each in line.samples)
        seen.add(line.samples)
        for prefix, keys in line.prefix_keys:
            seen.prefix_keys[prefix] = max(keys, seen.prefix_keys.get(prefix, 0))
        if line.facts is not None:
            seen.states.append(line.facts)
    if not stores:
        return Observation()
    calls = {
        store: sum(sample.weight for sample in seen.samples)
        for store, seen in stores.items()
    }
    busiest = max(calls, key=calls.__getitem__)
    seen = stores[busiest]
    if len(stores) > 1:
        seen.note(f"This is the busiest of the program's {len(stores)} stores.")
    if attached_calls[busiest] > calls[busiest] / 2:
        seen.note(
            "Most calls went to the owner of a shared store, so it counts as a server. "
            "Repeated gets that did not reach the owner are left out."
        )
    else:
        seen.runs_as = "embedded"
        seen.note("The program's threads and tasks count as one caller.")
    return seen


def _run(command: Sequence[str], environment: dict[str, str]) -> int:
    """Run a program, so that the signals that end it do not end the recording."""
    try:
        process = subprocess.Popen(command, env=environment)
    except OSError as exc:
        raise UsageError(
            f"cannot run {command[0]!r}: {exc.strerror}; give a server's URL, such as "
            "http://localhost:2379, or a program after --"
        ) from exc
    earlier = {
        each: signal.signal(each, lambda number, _: process.send_signal(number))
        for each in PASSED_ON
    }
    try:
        while True:
            # The terminal sends a Ctrl-C to the program too.
            with suppress(KeyboardInterrupt):
                return process.wait()
    finally:
        for number, handler in earlier.items():
            signal.signal(number, handler)
