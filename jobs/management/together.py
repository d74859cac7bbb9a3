"""The launcher process that `pgbr run` becomes after migrating: `pgbr _supervise BASE_URL [HOME]`.

It supervises the web server, the worker and, if HOME is given, the embedded database there. It does not load
Django, which would occupy 50 MB for as long as pgbr runs.
"""

from __future__ import annotations

import os
import subprocess
import sys
from functools import partial
from pathlib import Path
from typing import NoReturn

from jobs.management.serve import Pair, address
from pgbr import embedded
from pgbr.accounts import LocalServerError
from pgbr.invocation import SUPERVISE, child_argv, command


def become(base_url: str, home: Path | None) -> NoReturn:
    """Replace this process with the launcher, keeping its pid, parent and process group."""
    sys.stdout.flush()
    sys.stderr.flush()
    argv = child_argv(SUPERVISE, base_url, *([str(home)] if home else []))
    os.execv(argv[0], argv)  # noqa: S606  # nosec B606


def main(base_url: str, home: str = "") -> int:
    """Run the web server and the worker, and return the exit code: 0 if a shutdown was requested."""
    host, port = address(base_url)
    with Pair(f"{host}:{port}") as pair:
        if pair.answers(host, port):
            _welcome(base_url)
        code = pair.wait(partial(care, Path(home)) if home else lambda: None)
    if home:
        _say(f"Stopped. The embedded database runs on: `{command('embedded_db stop')}` stops it.")
    return code


def care(home: Path) -> None:
    """Restart the embedded server if it crashed. Leave it stopped if it was stopped on purpose."""
    if not embedded.has_crashed(home):
        return
    _remark("The embedded database has died: starting it again.")
    try:
        embedded.ensure(home)
    except LocalServerError as error:
        _remark(f"{error} Tried again in a moment.")


def _welcome(base_url: str) -> None:
    _say(f"\nDashboard: {base_url}")
    # Use a separate session, so that Ctrl-C reaches only this process. The command prints its own errors.
    subprocess.run(child_argv("login_link"), stdin=subprocess.DEVNULL, start_new_session=True, check=False)
    _say("Ctrl-C stops the dashboard and the worker.\n")


def _say(line: str) -> None:
    print(line, flush=True)


def _remark(line: str) -> None:
    print(line, file=sys.stderr, flush=True)
