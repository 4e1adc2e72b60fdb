"""Another process that has a shared store open."""

import os
import signal
import subprocess
import sys
from ast import literal_eval

from revstore.common.closing import Closing

PROGRAM = """
import os, sys, revstore
store = revstore.open(sys.argv[1], **{"shared": True, **eval(sys.argv[2])})
for line in sys.stdin:
    print(repr(eval(line)), flush=True)
"""


class Sharer(Closing):
    """It evaluates expressions, and ends without closing ``store`` itself."""

    def __init__(self, path, environment=(), **options):
        command = [*environment, sys.executable, "-c", PROGRAM, path, repr(options)]
        pipe = subprocess.PIPE
        self._process = subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True)
        self.pid = self._process.pid
        self.evaluate("None")

    def evaluate(self, expression):
        print(expression, file=self._process.stdin, flush=True)
        return literal_eval(self._process.stdout.readline())

    def exit(self):
        self._process.stdin.close()
        assert self._process.wait() == 0

    def freeze(self):
        self._process.send_signal(signal.SIGSTOP)
        os.waitpid(self.pid, os.WUNTRACED)

    def resume(self):
        self._process.send_signal(signal.SIGCONT)

    def kill(self):
        with self._process:
            self._process.kill()

    close = kill
