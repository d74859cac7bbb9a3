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

from jobs.management.child_processes import ChildProcesses, listen_address
from pgbr import embedded
from pgbr.invocation import SUPERVISE, child_argv, command
from pgbr.postgres.os_user import LocalServerError


def exec_launcher(base_url: str, home: Path | None) -> NoReturn:
    """Replace this process with the launcher, keeping its pid, parent and process group."""
    sys.stdout.flush()
    sys.stderr.flush()
    argv = child_argv(SUPERVISE, base_url, *([str(home)] if home else []))
    os.execv(argv[0], argv)  # noqa: S606  # nosec B606


def main(base_url: str, home: str = "") -> int:
    """Run the web server and the worker, and return the exit code: 0 if a shutdown was requested."""
    host, port = listen_address(base_url)
    with ChildProcesses(f"{host}:{port}") as pair:
        if pair.wait_until_listening(host, port):
            _print_welcome(base_url)
        code = pair.wait(partial(restart_if_crashed, Path(home)) if home else lambda: None)
    if home:
        _print_line(f"Stopped. The embedded database runs on: `{command('embedded_db stop')}` stops it.")
    return code


def restart_if_crashed(home: Path) -> None:
    """Restart the embedded server if it crashed. Leave it stopped if it was stopped on purpose."""
    if not embedded.has_crashed(home):
        return
    _print_notice("The embedded database has died: starting it again.")
    try:
        embedded.ensure(home)
    except LocalServerError as error:
        _print_notice(f"{error} Tried again in a moment.")


def _print_welcome(base_url: str) -> None:
    _print_line(f"\nDashboard: {base_url}")
    # Use a separate session, so that Ctrl-C reaches only this process. The command prints its own errors.
    subprocess.run(child_argv("login_link"), stdin=subprocess.DEVNULL, start_new_session=True, check=False)
    _print_line("Ctrl-C stops the dashboard and the worker.\n")


def _print_line(line: str) -> None:
    print(line, flush=True)


def _print_notice(line: str) -> None:
    print(line, file=sys.stderr, flush=True)
