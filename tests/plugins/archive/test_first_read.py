"""Merges and restores read segments on several threads, even for the first time."""

import subprocess
import sys

import pytest

PROGRAM = """
import itertools, os, sys, threading, msgspec
from revstore_archive.headers import LogPosition, SegmentHeader

header = SegmentHeader(1, LogPosition(1, 1, 1), 1, 1, frozenset({1}))
data, results, calls = msgspec.json.encode(header), [], itertools.count()

def read():
    results.append(msgspec.json.decode(data, type=SegmentHeader))

def switch(frame, event, argument):
    if event != "call" or next(calls) % 10:
        return
    # msgspec caches what it learns about a type, so each trial needs its own process.
    if not os.fork():
        other = threading.Thread(target=read)
        other.start()
        other.join()
        os._exit(results != [header])
    print(os.waitstatus_to_exitcode(os.wait()[1]))

sys.setprofile(switch)
read()
sys.setprofile(None)
"""


@pytest.mark.slow
def test_threads_may_switch_during_the_first_decoding():
    """msgspec before 0.23 lets the second thread use a half-built type, and crashes."""
    statuses = subprocess.check_output([sys.executable, "-c", PROGRAM]).split()
    assert set(statuses) == {b"0"}
