"""A real worker process that runs for the duration of the demo."""

from __future__ import annotations

import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import IO

from jobs.management.demo.sample import DemoFailed
from pgbr.invocation import child_argv

TAIL_LINES = 15
STOP_SECONDS = 60


@dataclass(frozen=True)
class DemoWorker:
    process: subprocess.Popen[bytes]
    log: IO[bytes]

    def check(self) -> None:
        """Raise `DemoFailed` with the end of the worker's log if the worker has exited."""
        code = self.process.poll()
        if code is not None:
            self.log.seek(0)
            tail = "\n".join(self.log.read().decode(errors="replace").splitlines()[-TAIL_LINES:])
            raise DemoFailed(f"The worker has ended (exit {code}). Its last words:\n{tail}")


@contextmanager
def run_worker(*queues: str) -> Iterator[DemoWorker]:
    """Run `runworker` for the given queues in a subprocess, and stop it when the block exits."""
    command = child_argv("runworker")
    for queue in queues:
        command += ["--queue", queue]
    with tempfile.TemporaryFile() as log:
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        try:
            yield DemoWorker(process, log)
        finally:
            process.terminate()
            try:
                process.wait(STOP_SECONDS)
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()
