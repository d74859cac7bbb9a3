"""Arguments that several commands share.

They are backups (an id or `latest:NAME`), storages, URLs, keys and the options of pg_dump and pg_restore.
URLs and keys can come from stdin or a file, because every user on the host can see a command's arguments.
Code that only a few commands need is imported where it is used.
"""

from __future__ import annotations

import argparse
from collections.abc import Callable, Iterable, Mapping
from datetime import UTC, datetime, timedelta, tzinfo
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from django.conf import settings
from django.contrib.auth.models import User
from django.core.management.base import CommandParser

from dashboard.management.base import PgbrCommand, Refused
from dashboard.management.ids import MIN_PREFIX, resolve_id
from jobs.catalog.expired_runs import refuse_expired
from jobs.catalog.latest import LATEST_PREFIX, choose_backup, newest_backup
from jobs.history.feed.filters import id_prefix_range
from jobs.history.listing import unstarted_jobs
from jobs.models import BackupJob, Database, PitrServer, Storage
from jobs.services import NotFound, visible_to
from jobs.times import format_time, lacks_date, parse_bound, parse_time
from pgbr.invocation import command
from pgbr.postgres.options import AUTO, Field
from pgbr.text_files import decoded_stdin, normalize_text, read_text
from pgbr.util.text import UNSTORABLE

if TYPE_CHECKING:
    from jobs.pitr.recovery.latest import Moment

ANY_BACKUP_HELP = f"backup ID or prefix, or {LATEST_PREFIX}NAME for a database's newest backup of any scope"
FULL_BACKUP_HELP = f"backup ID or prefix, or {LATEST_PREFIX}NAME for a database's newest full backup"


def backup_to_restore(user: User, reference: str) -> tuple[BackupJob, str]:
    """Call `choose_backup` for a reference that may also be the prefix of an ID."""
    return choose_backup(user, _checked_reference(reference), partial(find_backup, user))


def find_backup(user: User, reference: str) -> BackupJob:
    """Return the backup with the given id or prefix, or for `latest:NAME` the newest one of any scope.

    Raise `Refused` or `NotFound`.
    """
    if reference.startswith(LATEST_PREFIX):
        return newest_backup(user, _checked_reference(reference).removeprefix(LATEST_PREFIX))
    advice = (
        f"Find the ID with `{command('backups')}`, or use {LATEST_PREFIX}NAME for the newest backup of "
        "a database."
    )
    backup_id = resolve_id(user, reference, queues=[BackupJob.queue], noun="backup", advice=advice)
    if found := visible_to(user, BackupJob.objects.filter(id=backup_id)).first():
        return found
    if visible_to(user, unstarted_jobs([BackupJob.queue], None).filter(id=backup_id)).exists():
        raise Refused(
            f"Backup {backup_id} is still queued. Wait for it with `{command('job wait')} {backup_id}`."
        )
    refuse_expired(user, backup_id)
    raise NotFound(f"Backup {reference} was not found. `{command('backups')}` lists recent backups.")


def names_database(user: User, reference: str) -> bool:
    """Return whether a database's name was given in place of a backup. Whatever can be an ID is one."""
    if (
        reference.startswith(LATEST_PREFIX)
        or UNSTORABLE.search(reference)
        or id_prefix_range(reference, MIN_PREFIX)
    ):
        return False
    return visible_to(user, Database.objects.filter(name=reference)).exists()


def require_text(value: str, what: str) -> str:
    """Return an argument that is used in a query. Raise `Refused` if PostgreSQL cannot accept it as text."""
    if UNSTORABLE.search(value):
        raise Refused(f"{what} must be valid UTF-8 text without NUL characters.")
    return value


def _checked_reference(reference: str) -> str:
    return require_text(reference, "The database name") if reference.startswith(LATEST_PREFIX) else reference


def add_database_filter(parser: CommandParser, text: str) -> None:
    """Add the optional name of a database, which is `options["name"]`, to a listing command."""
    parser.add_argument("name", nargs="?", metavar="NAME", type=_database_name, help=text)


def _database_name(value: str) -> str:
    if UNSTORABLE.search(value):
        raise argparse.ArgumentTypeError("must be valid UTF-8 text without NUL characters")
    return value


def find_named_storage(user: User, name: str) -> Storage:
    """Return the user's storage called `name`. A superuser can also name any other storage.

    Raise `NotFound`, or `Refused` if the name is ambiguous.
    """
    rows = Storage.objects.filter(name=name)
    found = list(rows if user.is_superuser else rows.filter(user=user))
    if not found:
        raise NotFound(f"There is no storage named {name!r}.")
    owned = [storage for storage in found if storage.user_id == user.pk]
    if len(found) > 1 and len(owned) != 1:
        raise Refused(
            f"Several users have a storage named {name!r}. Specify the owner with --user or --team."
        )
    return owned[0] if owned else found[0]


def read_url(caller: PgbrCommand, value: str, option: str) -> str:
    """Return the URL for the connection string in a command-line option, or on stdin if it is "-".

    Warn if a password was given on the command line. Raise `InvalidConninfo` or `Refused`.
    """
    if value == "-":
        return to_url(caller, _read_logical_line())
    url = to_url(caller, value)
    if ":" in url.partition("://")[2].rpartition("@")[0] or "password=" in url:
        warning = (
            f"The password in {option} is visible to all users of this host. "
            f"Use `{option} -` to read the URL from stdin."
        )
        caller.print_notice(warning)
    return url


def to_url(caller: PgbrCommand, text: str) -> str:
    """Return the URL for a connection string in any format, and print what was left out of it."""
    from pgbr.postgres.client.connection.user_input import read_connection

    found = read_connection(text)
    for note in found.notes:
        caller.print_notice(note)
    return found.url


def _read_logical_line() -> str:
    """Read a line from stdin, skipping comments and joining lines that end with a backslash."""
    text = ""
    try:
        while line := normalize_text(decoded_stdin().readline()):
            if line.startswith("#"):
                continue
            text += line.rstrip()
            if not text.endswith(" \\"):
                break
            text = text[:-1]
    except UnicodeError:
        raise Refused("The URL on stdin is not valid UTF-8. Save it as UTF-8.") from None
    return text


def read_time(text: str, notify: Callable[[str], object]) -> datetime:
    """Parse a typed time, and tell the user through `notify` which date it has if they gave none."""
    require_zone(text, parse_time)
    return _announce(text, parse_time(text), notify)


def read_bound(server: PitrServer, text: str, notify: Callable[[str], object], *, is_end: bool) -> datetime:
    """Like `read_moment`, for the start or the end of a search, which can also be a whole day."""
    from jobs.pitr.recovery.latest import is_latest

    if is_latest(text):
        return read_moment(server, text, notify).at
    require_zone(text, partial(parse_bound, is_end=is_end))
    return _announce(text, parse_bound(text, is_end=is_end), notify)


def require_zone(text: str, parse: Callable[[str, tzinfo], datetime]) -> None:
    """Raise `Refused` if a typed time or day is another moment in the shell's time zone than in UTC.

    pgbr prints times in UTC and the user's clock shows the other zone, so either may be meant.
    """
    zone = settings.SHELL_TIME_ZONE
    in_utc, local = parse(text, UTC), parse(text, zone)
    if abs(local - in_utc) < timedelta(minutes=1):  # Two readings of "now" are not exactly equal.
        return
    raise Refused(
        f'"{" ".join(text.split())}" has no time zone, and this shell is not in UTC. Write '
        f'"{local.astimezone(zone).isoformat(" ")}" for your local time, or "{format_time(in_utc)}" for UTC.'
    )


def _announce(text: str, moment: datetime, notify: Callable[[str], object]) -> datetime:
    if lacks_date(text):
        notify(f"{' '.join(text.split())} is read as {format_time(moment)}.")
    return moment


def read_moment(server: PitrServer, text: str, notify: Callable[[str], object]) -> Moment:
    """Like `read_time`, but also accept "latest" for a server."""
    from jobs.pitr.recovery.latest import Moment, is_latest, resolve_time

    if not is_latest(text):
        return Moment(read_time(text, notify))
    moment = resolve_time(server, text)
    notify(f"latest is read as {format_time(moment.at)}.")
    return moment


def read_keys(path: str) -> str:
    """Return the text of a key file, or of stdin if `path` is "-". Raise `Refused` if unreadable."""
    from jobs.requests.build import MAX_KEY_CHARS

    if path != "-":
        return read_file(path, MAX_KEY_CHARS)
    try:
        return normalize_text(decoded_stdin().read(MAX_KEY_CHARS))
    except UnicodeError:
        raise Refused("The key on stdin is not valid UTF-8. Save it as UTF-8.") from None


def read_file(path: str, limit: int) -> str:
    """Return the text of a file of at most `limit` bytes, in any Unicode encoding. Raise `Refused`."""
    try:
        return read_text(Path(path), limit)
    except ValueError as error:
        raise Refused(f"{path} {error}") from error


def add_options(
    parser: CommandParser,
    options: Iterable[Field],
    flags: type[Any],
    titles: Mapping[str, str],
    prefix: str = "",
) -> None:
    """Add a command-line argument to `parser` for each pg_dump or pg_restore option in `options`.

    The arguments are grouped under `titles`. `flags` is the class that holds the options' values and
    defaults. `prefix` distinguishes the two sides of a migration.
    """
    groups = {name: parser.add_argument_group(title) for name, title in titles.items()}
    for field in options:
        argument = _argument_kwargs(field, getattr(flags, field.name))
        argument["dest"] = prefix + field.name
        groups[field.group].add_argument(f"--{prefix}{field.option}", **argument)


def given_options(options: Iterable[Field], values: Mapping[str, Any], prefix: str = "") -> dict[str, Any]:
    """Return the options that were given on the command line, keyed by their flag field names."""
    return {field.name: values[prefix + field.name] for field in options if prefix + field.name in values}


def _number_or_auto(text: str) -> int | str:
    try:
        return text if text == AUTO else int(text)
    except ValueError:
        raise argparse.ArgumentTypeError(f"invalid int value: {text!r} (use a number or {AUTO})") from None


def _argument_kwargs(field: Field, default: object) -> dict[str, Any]:
    """Return the add_argument() keyword arguments for an option.

    An option that is not given is omitted from the result of parsing, so that defaults are defined in only
    one place.
    """
    shared: dict[str, Any] = {
        "default": argparse.SUPPRESS,
        "help": (field.help or field.label).replace("%", "%%"),
    }
    if field.kind == "either" or (field.kind == "switch" and default is not False):
        return shared | {"action": argparse.BooleanOptionalAction}
    if field.kind == "switch":
        return shared | {"action": "store_true"}
    if field.auto:
        return shared | {"type": _number_or_auto, "metavar": "N"}
    if field.kind == "number":
        return shared | {"type": int, "metavar": "N"}
    if field.kind == "patterns":
        return shared | {"action": "append", "metavar": "PATTERN"}
    if field.kind == "sections":
        return shared | {"action": "append", "choices": field.choices}
    if field.kind == "choice":
        return shared | {"choices": field.choices}
    return shared | {
        "metavar": "CODEC[:LEVEL]" if field.kind == "codec" else field.option.rpartition("-")[2].upper()
    }
