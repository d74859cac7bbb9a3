"""The entry point of the `pgbr` command, of `python -m pgbr` and of manage.py.

Imports are local so that each path loads only what it needs: the help text needs no Django, and neither does
the long-running parent process of `web`.
"""

from __future__ import annotations

import codecs
import gc
import io
import os
import sys
from argparse import ArgumentParser
from contextlib import suppress
from itertools import takewhile
from typing import NoReturn

from pgbr import __version__, help_text, invocation
from pgbr.command_names import BY_NAME, module_of, split_name
from pgbr.command_table import SUBJECTS
from pgbr.postgres.client.mask import mask_usage_error, masker, passwords_in_arguments

SETTINGS_MODULE = "pgbr.settings"
HELP_FLAGS = {"-h", "--help", "--help-all"}
# These commands do not need the embedded database and must not start it.
WITHOUT_DATABASE = {"embedded_db", "doctor", "pgtools", "makemigrations", "check"}


def main() -> None:
    # At the default of 700, collections take a fifth of the time that importing Django and migrating need.
    gc.set_threshold(10_000)
    invocation.record_command()
    _mask_passwords_in_errors()
    _escape_what_stdout_cannot_encode()
    words = sys.argv[1:] or ["help"]
    if words[0] == "help" and words[1:] and not words[1].startswith("-"):
        words = [*words[1:3], "--help"]
    name, arguments = split_name(words)
    flags = set(takewhile(lambda word: word != "--", words))
    if "_ARGCOMPLETE" in os.environ:  # The shell asks for completions.
        from pgbr import completion

        os.environ.setdefault("DJANGO_SETTINGS_MODULE", SETTINGS_MODULE)
        completion.complete()
    elif name == "version" or "--version" in flags:
        print(f"pgbr {__version__}")
    elif name in HELP_FLAGS or (name == "help" and set(arguments) <= HELP_FLAGS):
        print(help_text.overview())
    elif name in SUBJECTS and name not in BY_NAME and set(arguments) <= HELP_FLAGS:
        print(help_text.subject_help(name))
    elif name == "web" and flags & HELP_FLAGS:
        print(help_text.web_help())
    elif name == invocation.SUPERVISE:
        from dashboard.management import launcher

        sys.exit(launcher.main(*arguments))
    else:
        _run(name, arguments, flags)


def _mask_passwords_in_errors() -> None:
    """Keep the command line's passwords out of stderr, because errors quote rejected arguments."""
    fail = ArgumentParser.error  # Patching the class also covers the parsers of Django and Gunicorn.

    def error(parser: ArgumentParser, message: str) -> NoReturn:
        fail(parser, mask_usage_error(message, sys.argv[1:]))

    ArgumentParser.error = error  # type: ignore[method-assign,assignment]
    if secrets := passwords_in_arguments(sys.argv[1:]):
        mask = masker(secrets)
        write = sys.stderr.write
        sys.stderr.write = lambda text: write(mask(text))  # type: ignore[method-assign]


def _escape_what_stdout_cannot_encode() -> None:
    """Print a letter that the locale lacks as an escape sequence, of the kind that is also valid in JSON."""
    if isinstance(sys.stdout, io.TextIOWrapper) and sys.stdout.encoding != "utf-8":
        import json

        def escape(error: UnicodeError) -> tuple[str, int]:
            assert isinstance(error, UnicodeEncodeError)  # noqa: S101
            return json.dumps(error.object[error.start : error.end]).strip('"'), error.end

        codecs.register_error("json_escape", escape)
        sys.stdout.reconfigure(errors="json_escape")


def _run(name: str, arguments: list[str], flags: set[str]) -> None:
    """Run a command that needs the settings. A configuration error exits with status 2 and one message."""
    from django.core.exceptions import ImproperlyConfigured

    from pgbr import env_file
    from pgbr.postgres.servers.os_user import LocalServerError

    os.environ.setdefault("DJANGO_SETTINGS_MODULE", SETTINGS_MODULE)
    try:
        if name == "web":
            from pgbr import web

            web.serve()
        else:
            _run_management_command(name, arguments, flags)
    except (ImproperlyConfigured, LocalServerError) as error:
        # A line that was not read may be the cause, and the checks that report it have not run yet.
        sys.stderr.writelines(f"{line}\n" for line in (*env_file.WARNINGS, error))
        sys.exit(2)


def _run_management_command(name: str, arguments: list[str], flags: set[str]) -> None:
    from django.core.exceptions import ImproperlyConfigured

    from pgbr import env, temporary_files

    # Other settings may install apps with more commands.
    other_settings = os.environ["DJANGO_SETTINGS_MODULE"] != SETTINGS_MODULE or any(
        flag.startswith("--settings") for flag in flags
    )
    if name != "help" and not other_settings and not help_text.exists(name):
        sys.exit(help_text.unknown_command_message([word for word in sys.argv[1:] if word != "help"]))

    with suppress(ImproperlyConfigured):  # Most commands need none, and `doctor` must run on a full disk.
        temporary_files.ensure_directory()
    if env.database_url() is None:
        if name in ("help", "completion") or flags & HELP_FLAGS:
            os.environ["DATABASE_URL"] = help_text.UNUSED_DATABASE_URL
        elif module_of(name) not in WITHOUT_DATABASE and not name.startswith("-"):
            import logging

            from pgbr.embedded import server
            from pgbr.logs import notice

            if name == "run" and server.connection(env.home()) is None:
                notice(f"Setting up pgbr's own PostgreSQL server in {env.home()}.", logging.INFO)
            server.ensure(env.home())

    from pgbr.command_parsers import Commands

    Commands([invocation.command(), name, *arguments]).execute()
