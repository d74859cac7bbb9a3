"""The command that the user ran pgbr with, for messages that tell them what to run next."""

from __future__ import annotations

import os
import re
import shlex
import shutil
import sys
from pathlib import Path

from pgbr import paths

# Set by the first process and inherited by its children. A wrapper script sets it to its own name.
COMMAND_VARIABLE = "PGBR_COMMAND"
# The internal command that `run` executes in its place after applying migrations.
SUPERVISE = "_supervise"


def command(arguments: str = "") -> str:
    """Return a command line such as `pgbr doctor` or `.venv/bin/python manage.py doctor`."""
    default = "pgbr" if paths.INSTALLED else "python manage.py"
    program = os.environ.get(COMMAND_VARIABLE, "").strip() or default
    return f"{program} {arguments}".rstrip()


def public_command(arguments: str) -> str:
    """Return a pgbr command line without absolute paths, for pages that are shown before login."""
    program = re.sub(r"""'/[^']*/([^'/]*)'|(?<!\S)/\S*/""", r"\1", command())
    return f"{program} {arguments}"


def child_argv(*arguments: str) -> list[str]:
    """Return the argv of a child process that runs this same pgbr, whatever the current directory holds."""
    program = ["-P", "-m", "pgbr"] if paths.INSTALLED else [str(paths.ROOT / "manage.py")]
    return [sys.executable, *program, *arguments]


def record_command() -> None:
    """Save the command that started pgbr in PGBR_COMMAND, unless the variable is already set."""
    if os.environ.get(COMMAND_VARIABLE, "").strip():
        return
    script = Path(sys.argv[0])
    if script.name == "__main__.py":
        words = [_shortest(sys.orig_argv[0]), "-m", "pgbr"]
    elif script.suffix == ".py":
        in_current_directory = script.parent.samefile(os.curdir)
        words = [_shortest(sys.orig_argv[0]), script.name if in_current_directory else str(script)]
    else:
        words = [_shortest(sys.argv[0])]
    os.environ[COMMAND_VARIABLE] = shlex.join(words)


def _shortest(program: str) -> str:
    """Return a program's bare name if PATH resolves it to the same program, otherwise its path."""
    name = Path(program).name
    return name if shutil.which(name) == program else program
