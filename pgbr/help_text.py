"""The help of `pgbr`, a noun and `pgbr web`, and the error for an unknown command. None needs settings."""

from __future__ import annotations

import re
import textwrap
from collections.abc import Iterable, Sequence

from pgbr import __version__
from pgbr.command_names import actions_of, entry_of, suggest
from pgbr.command_table import EVERYDAY, INSTALLATION, SUBJECTS, TOOLS, Entry
from pgbr.invocation import command

WIDTH = 80
NAME_WIDTH = max(len(entry.name) for entry in (*EVERYDAY, *INSTALLATION))
# The other installed apps that have commands. These run, but most are of no use to pgbr's users.
OTHER_APPS = (
    "django.core",
    "django.contrib.auth",
    "django.contrib.contenttypes",
    "django.contrib.sessions",
    "django.contrib.staticfiles",
    "axes",
    "allauth.account",
)
# Without a URL, loading the settings would create PGBR_HOME and its keys. Help and completion never connect.
UNUSED_DATABASE_URL = "postgresql://unused.invalid/unused"


def overview() -> str:
    lines = [
        f"pgbr {__version__} backs up, restores, repairs and migrates PostgreSQL databases.",
        f"Usage: {command('COMMAND [NAME] [OPTIONS]')}, where NAME is a database",
        "",
        "Everyday commands:",
        *_summaries(EVERYDAY, NAME_WIDTH),
        "",
        f"Commands by subject, as in `{command('database add NAME')}`:",
    ]
    for subject, (title, _) in SUBJECTS.items():
        actions = ", ".join(actions_of(subject))
        is_obvious = subject in title.lower()
        lines += _wrapped(subject, actions if is_obvious else f"{title}: {actions}")
    lines += ["", "Installation:", *_summaries(INSTALLATION, NAME_WIDTH)]
    lines += ["  " + ", ".join(entry.name for entry in TOOLS)]
    return "\n".join([*lines, "", f"Run `{command('COMMAND --help')}` for an example and options."])


def subject_help(subject: str) -> str:
    """Return the list of a noun's commands."""
    title, entries = SUBJECTS[subject]
    lines = [f"{title}:", *_summaries(entries, max(len(entry.name) for entry in entries))]
    return "\n".join(
        [*lines, "", f"Run `{command(f'{entries[0].name} --help')}` for an example and options."]
    )


def _summaries(entries: Iterable[Entry], width: int) -> list[str]:
    return [f"  {entry.name:<{width}}  {entry.summary}" for entry in entries]


def _wrapped(name: str, text: str) -> list[str]:
    start = f"  {name:<{NAME_WIDTH}}  "
    indent = " " * len(start)
    return textwrap.wrap(text, WIDTH, initial_indent=start, subsequent_indent=indent, break_on_hyphens=False)


def web_help() -> str:
    return f"""\
usage: {command("web")} [--bind HOST:PORT] [GUNICORN OPTIONS]
example: {command("web")} --bind 127.0.0.1:8000

Run the production web server (Gunicorn) until SIGTERM or SIGINT. Run
`{command("migrate")}` first, and `{command("runworker")}` to process jobs.

options:
  -b, --bind HOST:PORT  the address to listen on (default: 127.0.0.1:8000)

All other options are passed to Gunicorn. Leave --workers and --threads unset:
pgbr derives the number of threads from SSE_MAX_CLIENTS."""


def exists(name: str) -> bool:
    """Return whether pgbr has a command called `name`, without loading the settings."""
    if entry_of(name):
        return True
    from importlib import import_module

    from django.core.management import find_commands

    return any(name in find_commands(f"{import_module(app).__path__[0]}/management") for app in OTHER_APPS)


def unknown_command_message(words: Sequence[str]) -> str:
    """Return the error message for a command line whose command does not exist."""
    subject = words[0] if words[0] in SUBJECTS else ""
    typed = " ".join(words[: 2 if subject else 1])
    # Anything but words may be a secret that was pasted in the wrong place.
    message = f"Unknown command: {typed!r}." if re.fullmatch("[a-z_ -]+", typed) else "Unknown command."
    similar = [name for name in suggest(words) if name != subject]
    if similar:
        message += f" Did you mean {' or '.join(f'`{command(name)}`' for name in similar)}?"
    if "user add-superuser" in similar:
        message += " To add any other user, open Settings > Users in the dashboard."
    if subject:
        return f"{message}\n\n{subject_help(subject)}"
    if similar and (entry := entry_of(similar[0])) and entry.example:
        message += f"\nExample: {command(entry.name)} {entry.example}"
    return f"{message}\nRun `{command('--help')}` for the list of commands."
