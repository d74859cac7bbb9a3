"""A schedule's settings as a value object, and their validation before saving."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, fields, replace
from typing import Any
from urllib.parse import urlsplit

from jobs.catalog.storages import destination_error, usable_storages
from jobs.errors import InvalidValue
from jobs.models import Database, Storage
from jobs.risks.table import UNENCRYPTED
from jobs.runtime.acceptance import read_accepted
from jobs.services import NotFound
from pgbr.crypto.age import parse_public_keys
from pgbr.postgres.dump.flags import DumpFlags
from pgbr.util.declared import Unset, declared_settings, setting
from pgbr.util.metadata_guard import is_metadata_address
from schedules.cron.user_input import read_timing
from schedules.models import Schedule
from schedules.retention import Policy

MAX_COUNT = 100_000  # The limit for any count: far more than one backup a day for a lifetime.
MAX_BYTES = 2**63 - 1
MAX_NAME_CHARS, MAX_URL_CHARS, MAX_STORAGES = 100, 2000, 20
OVERLAP_CHOICES = tuple(value for value, _ in Schedule._meta.get_field("overlap").choices or ())
PING_URL_FIELDS = ("ping_start_url", "ping_success_url", "ping_failure_url")
DATABASE_CHANGED_ERROR = "A schedule's database cannot be changed. Add a new schedule for the other database."


@dataclass(frozen=True)
class Target:
    """A storage that receives backups. If `policy` has no rules, the schedule's policy applies."""

    storage: Storage
    policy: Policy = field(default_factory=Policy)


@dataclass(frozen=True)
class Plan:
    """All user-selectable settings of a schedule, except its database.

    - `storages`: the dump is written to the first and copied to the others. If empty, the database's storage
      is used.
    - `seal_to`: public age keys to encrypt to, one per line.
    - `refresh_target`, `refresh_sql`: the database that each new backup replaces, and the SQL to run first.

    A field that is declared with `setting` is stored in the `Schedule` column of its name. Every interface
    offers it without further code. `schedules.defaults` fills in those that are `UNSET`.
    """

    name: str
    cron_expression: str
    timezone: str = "UTC"
    flags: Mapping[str, Any] = field(default_factory=dict)
    enabled: bool = True
    skip_missed: bool = setting(
        False, "Skip missed runs", "Skip the catch-up run after downtime.", group="runs"
    )
    overlap: str = "allow"
    policy: Policy = field(default_factory=Policy)
    keep_failed: int | None = setting(
        None,
        "Failed runs to keep",
        "The number of failed and cancelled runs to keep with their logs. Default: all.",
        group="runs",
        limits=(0, MAX_COUNT),
        nullable=True,
    )
    drill_every: int | None = setting(
        None,
        "Backups between drills",
        "Run a drill (a restore test) every N backups.",
        group="drills",
        limits=(0, MAX_COUNT),
        nullable=True,
    )
    drill_days: int | Unset | None = setting(
        7,
        "Days between drills",
        "Run a drill every N days, or never with 0. If no drill could pass, as without a stored private key, "
        "a new schedule gets none.",
        group="drills",
        limits=(0, MAX_COUNT),
        nullable=True,
        situational=True,
    )
    keep_proven: bool = setting(
        True,
        "Keep the last tested backup",
        "Always keep the newest backup that passed a drill.",
        group="drills",
        key="keep_tested",
    )
    storages: Sequence[Target] = ()
    seal_to: str = ""
    ping_start_url: str = ""
    ping_success_url: str = ""
    ping_failure_url: str = ""
    rerun_failed: int = setting(
        3,
        "Re-runs after a transient failure",
        "Run a backup again up to N times after a lost connection, a recovery conflict, a storage outage or "
        "giving way.",
        group="runs",
        limits=(0, 10),
    )
    refresh_target: Database | None = None
    refresh_sql: str = ""
    refresh_strict: bool = setting(
        True,
        "Fail on new tables and columns",
        "Fail a refresh if tables or columns are newer than its SQL, instead of copying them unscrubbed.",
        group="refresh",
    )
    give_way: bool | Unset = setting(
        True,
        "Give way to the application",
        "Stop and re-run a backup once other sessions have queued behind its locks for 30 seconds. This "
        "needs re-runs.",
        group="runs",
        situational=True,
    )
    accept: Sequence[str] = setting(
        (),
        "Accepted risks",
        "The risks that do not stop a refresh. `unencrypted` is not stored, and accepts a storage that ends "
        "the backups' encryption.",
    )


SETTINGS = declared_settings(Plan)


def plan_of(schedule: Schedule) -> Plan:
    """Return a schedule's stored settings, unvalidated. A manually edited row may be invalid."""
    names = [each.name for each in fields(Plan) if each.name not in ("policy", "storages")]
    columns = {name: getattr(schedule, name) for name in names}
    columns["accept"] = tuple(schedule.accept)
    return Plan(**columns, policy=Policy.of(schedule), storages=tuple(targets_of(schedule)))


def plan_to_copy(schedule: Schedule) -> Plan:
    """Return a schedule's settings without its ping URLs and refresh, for use in another schedule.

    A monitor that two schedules ping would not notice when one of them stops. Two schedules would also
    overwrite each other's target.
    """
    plan = replace(plan_of(schedule), refresh_target=None, refresh_sql="", accept=())
    return replace(plan, ping_start_url="", ping_success_url="", ping_failure_url="")


def targets_of(schedule: Schedule) -> list[Target]:
    """Return the schedule's storages with their policies, in order."""
    found = schedule.schedulestorage_set.select_related("storage").order_by("position")
    return [Target(row.storage, Policy.of(row)) for row in found]


def join_recipients(items: Sequence[str]) -> str:
    """Return a list of public keys as `Plan.seal_to`. Raise `InvalidAgeKey` or `InvalidValue`.

    A blank item, such as an unset shell variable, is refused because it would disable encryption.
    """
    if not all(map(parse_public_keys, items)):
        raise InvalidValue("encrypt_to", "An encryption recipient is empty. Give a public age key (age1…).")
    return "\n".join(items)


def encryption_recipients(schedule: Schedule, storages: Iterable[Storage]) -> list[str]:
    """Return the public keys to encrypt a schedule's backups to: its own and its storages'.

    All storages count, so that an encrypted one never receives plaintext.
    """
    texts = [schedule.seal_to, *(storage.seal_to for storage in storages)]
    return list(dict.fromkeys(key for text in texts for key in text.splitlines()))


def validate_plan(plan: Plan, database: Database) -> dict[str, Any]:
    """Validate a schedule's settings and return them as `Schedule` column values.

    The refresh target, its SQL and state such as `next_run_at` are not included. Raises `InvalidValue`,
    `PgToolsError` (`InvalidFlags`, `InvalidAgeKey`) or `schedules.cron.CronError`.
    """
    name = plan.name.strip()
    if not name or len(name) > MAX_NAME_CHARS or not name.isprintable():
        raise InvalidValue("name", f"A schedule needs a name of 1 to {MAX_NAME_CHARS} printable characters.")
    if plan.overlap not in OVERLAP_CHOICES:
        raise InvalidValue(
            "overlap", f"overlap must be one of {', '.join(OVERLAP_CHOICES)}, not {plan.overlap!r}."
        )
    expression, timezone = read_timing(plan.cron_expression, plan.timezone)
    _check_storages(plan.storages, database)
    if plan.enabled:
        require_destinations(plan.storages, database)
    return {
        "name": name,
        "cron_expression": expression,
        "timezone": timezone,
        "flags": DumpFlags.from_dict(plan.flags).to_dict(),
        "enabled": plan.enabled,
        "overlap": plan.overlap,
        **_validate_settings(plan),
        "seal_to": "\n".join(parse_public_keys(plan.seal_to)),
        **validate_policy(plan.policy),
        **{column: validate_ping_url(getattr(plan, column), column) for column in PING_URL_FIELDS},
    }


def _validate_settings(plan: Plan) -> dict[str, Any]:
    columns = {name: getattr(plan, name) for name in SETTINGS}
    for name, declared in SETTINGS.items():
        if problem := declared.problem(columns[name]):
            raise InvalidValue(name, f"{name} {problem}.")
    # Ending encryption is accepted for one change. If that were stored, it would cover every later one too.
    columns["accept"] = [name for name in read_accepted(plan.accept) if name != UNENCRYPTED]
    return columns | {"drill_every": plan.drill_every or None, "drill_days": plan.drill_days or None}


def validate_policy(policy: Policy) -> dict[str, int | None]:
    """Validate a policy and return its column values, with 0 as None. Raises `InvalidValue`."""
    found = {name: value or None for name, value in vars(policy).items()}
    for name, value in found.items():
        maximum = MAX_BYTES if name == "keep_bytes" else MAX_COUNT
        if value is not None and not (type(value) is int and 1 <= value <= maximum):
            flag = f"--{name.replace('_', '-')}"
            raise InvalidValue(name, f"`{flag}` must be a whole number from 1 to {maximum}, or omitted.")
    return found


def _check_storages(targets: Sequence[Target], database: Database) -> None:
    ids = [target.storage.id for target in targets]
    if len(set(ids)) < len(ids):
        raise InvalidValue(
            "storages", "The same storage is listed twice. Each storage holds one copy of a backup."
        )
    if len(ids) > MAX_STORAGES:
        raise InvalidValue("storages", f"A schedule can have at most {MAX_STORAGES} storages.")
    usable = set(usable_storages(database.user).filter(id__in=ids).values_list("id", flat=True))
    for target in targets:
        if target.storage.id not in usable:
            raise NotFound(f"There is no storage named {target.storage.name!r}.")
        validate_policy(target.policy)


def require_destinations(targets: Sequence[Target], database: Database) -> None:
    """Raise `InvalidValue` if a schedule with these storages would have none, or a disabled one."""
    if error := schedule_destination_error([target.storage for target in targets], database):
        raise InvalidValue("storages", error)


def schedule_destination_error(storages: Sequence[Storage], database: Database) -> str:
    if not storages:
        return destination_error(database.storage)
    return next(filter(None, map(destination_error, storages)), "")


def validate_ping_url(url: str, column: str) -> str:
    """Validate a ping URL and return it stripped, or "" if it is empty. Raises `InvalidValue`.

    A host name's addresses are not checked until the URL is called.
    """
    url = url.strip()
    if not url:
        return ""
    label = f"The {column.split('_')[1]} URL"
    try:
        parts = urlsplit(url)
        host, _ = parts.hostname or "", parts.port
    except ValueError:
        raise InvalidValue(
            column, f"{label} is invalid. It must look like https://example.com/path."
        ) from None
    has_bad_chars = any(char.isspace() or not char.isprintable() for char in url)
    if parts.scheme not in ("http", "https") or not host or len(url) > MAX_URL_CHARS or has_bad_chars:
        raise InvalidValue(column, f"{label} must look like https://example.com/path.")
    if "@" in parts.netloc:
        raise InvalidValue(
            column, f"{label} must not contain a user or password, because the dashboard displays it."
        )
    if _is_metadata_host(host):
        raise InvalidValue(column, f"{label} points to a cloud metadata address, which is not allowed.")
    return url


def _is_metadata_host(host: str) -> bool:
    try:
        return is_metadata_address(host)
    except ValueError:
        return False  # It is a host name, not an IP address.
