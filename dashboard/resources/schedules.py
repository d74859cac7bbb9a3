"""Schedules as plain settings. The names follow the options of `add_schedule`."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import fields
from typing import Annotated, Any, Literal
from uuid import UUID

from django.contrib.auth.models import User
from django.db import transaction
from django.db.models import QuerySet
from pydantic import BaseModel, BeforeValidator, Field, create_model

from dashboard.resources.base import (
    SETTING_NAME,
    Resource,
    Settings,
    fields_of,
    parse_settings,
    storable_name,
)
from dashboard.resources.field_names import FIELDS
from jobs.access.roles import Role, require_role, visible_to
from jobs.databases.lookup import find_database
from jobs.errors import Conflict, InvalidValue, NotFound, as_invalid_value
from jobs.models import Database
from jobs.services import find_storage
from pgbr.crypto.age import InvalidAgeKey
from pgbr.postgres.client.errors import InvalidFlags
from pgbr.postgres.dump import options
from pgbr.postgres.dump.flags import DumpFlags
from pgbr.util.references import options_named
from pgbr.util.text import exact_size, parse_bytes
from schedules import cron, encryption, listing, reruns, services, spec
from schedules.cron.user_input import read_timing, read_zone
from schedules.health import ScheduleHealth
from schedules.models import PingKind, Schedule
from schedules.refresh import rules
from schedules.retention import Policy
from schedules.spec import (
    MAX_BYTES,
    MAX_COUNT,
    MAX_NAME_CHARS,
    MAX_STORAGES,
    MAX_URL_CHARS,
    Plan,
    Target,
    join_recipients,
)

PING_COLUMNS = {f"health_check_{kind}": f"ping_{kind}_url" for kind in PingKind.values}
PLAIN_COLUMNS = {declared.key or column: column for column, declared in spec.SETTINGS.items()}
SETTING_OF_COLUMN = {column: name for name, column in PING_COLUMNS.items()}
MAX_CRON_CHARS, MAX_RECIPIENTS = 1000, 100  # The expression may come with a prefix and a comment.


def _size_in_bytes(value: object) -> object:
    if not isinstance(value, str):
        return value
    try:
        return parse_bytes(value)
    except ValueError:
        raise ValueError('The value must be a number of bytes, or a size such as "50GB".') from None


def _storage_table(value: object) -> object:
    return {"name": value} if isinstance(value, str) else value


Name = Annotated[str, Field(min_length=1, max_length=MAX_NAME_CHARS)]
Count = Annotated[int, Field(ge=1, le=MAX_COUNT)]
Bytes = Annotated[int, Field(ge=1, le=MAX_BYTES)]
Size = Annotated[Bytes, BeforeValidator(_size_in_bytes, json_schema_input_type=Bytes | str)]
Url = Annotated[str, Field(max_length=MAX_URL_CHARS)]


def _rule(label: str, description: str) -> Any:
    return Field(None, title=label, description=description)


class Retention(Settings):
    """Retention rules. A backup is kept if any rule keeps it. Without rules, all backups are kept."""

    last: Count | None = _rule("Keep last N", "Keep the newest N backups.")
    days: Count | None = _rule("Keep within N days", "Keep all backups from the last N days.")
    hourly: Count | None = _rule("Hourly", "Keep the newest backup of each of N hours.")
    daily: Count | None = _rule("Daily", "Keep the newest backup of each of N days.")
    weekly: Count | None = _rule("Weekly", "Keep the newest backup of each of N weeks.")
    monthly: Count | None = _rule("Monthly", "Keep the newest backup of each of N months.")
    yearly: Count | None = _rule("Yearly", "Keep the newest backup of each of N years.")
    bytes: Size | None = _rule(
        "Size limit", "Delete the oldest backups until all fit in a size such as 50GB."
    )

    def policy(self) -> Policy:
        return Policy(**{f"keep_{rule}": value for rule, value in self})


class ScheduleStorage(Settings):
    """A storage that receives the backups. If `keep` is empty, the schedule's retention applies."""

    name: Name
    keep: Retention = Retention()


StorageEntry = Annotated[
    ScheduleStorage, BeforeValidator(_storage_table, json_schema_input_type=Name | ScheduleStorage)
]


class _ConvertedSettings(Settings):
    """The settings that have another form in a `Plan`. That class declares the others."""

    name: Name
    database: Name = Field(description="The database to back up. It cannot be changed.")
    cron: str = Field(
        max_length=MAX_CRON_CHARS, description='A cron expression, such as "30 2 * * *" or "@daily".'
    )
    timezone: Name = Field(Plan.timezone, description="A time zone, such as Europe/Berlin.")
    enabled: bool = Field(
        Plan.enabled, title="Enabled", description="A disabled schedule runs only when started manually."
    )
    skip_overlap: bool = Field(
        Plan.overlap == "skip",
        title="Skip overlapping runs",
        description="Skip a run if the previous one is still queued or running.",
    )
    options: dict[str, Any] = Field({}, description='Dump options, such as {"exclude_tables": ["logs"]}.')
    keep: Retention = Retention()
    storages: list[StorageEntry] = Field(
        [],
        max_length=MAX_STORAGES,
        description="Backups are written to the first storage and copied to the others. Default: the "
        "database's.",
    )
    encrypt_to: list[Annotated[str, Field(max_length=200)]] = Field(
        [],
        max_length=MAX_RECIPIENTS,
        title="Encryption recipients",
        description="Public age keys (age1…), in addition to the storages' keys.",
    )
    health_check_start: Url = Field(
        "", title="Start URL", description="The URL to call when a backup starts."
    )
    health_check_success: Url = Field(
        "", title="Success URL", description="The URL to call when a backup succeeds."
    )
    health_check_failure: Url = Field(
        "", title="Failure URL", description="The URL to call when a backup fails or is cancelled."
    )
    refresh: str = Field(
        "",
        max_length=MAX_NAME_CHARS,
        title="Database to refresh",
        description="The database that each new backup replaces.",
    )
    refresh_sql: str = Field(
        "", title="Refresh SQL", description="SQL to run before the swap, such as to scrub personal data."
    )


ScheduleSettings = create_model("ScheduleSettings", __base__=_ConvertedSettings, **fields_of(spec.SETTINGS))


class ScheduleStorageDetails(BaseModel):
    name: str
    keep: dict[str, int]


class _ScheduleStatus(BaseModel):
    id: UUID
    name: str
    owner: str
    managed_by: str
    database: str
    cron: str
    timezone: str
    words: str = Field(description="The timing in English.")
    enabled: bool
    skip_overlap: bool
    options: dict[str, Any]
    scope: str
    selection: list[str]
    omissions: list[str]
    keep: dict[str, int]
    storages: list[ScheduleStorageDetails]
    encrypt_to: list[str]
    health_checks: list[Literal["start", "success", "failure"]] = Field(description="The URLs that are set.")
    refresh: str
    refresh_sql: str
    state: str
    next_run_at: str | None
    last_slot: str | None
    last_status: str | None
    last_success: str | None
    last_success_id: UUID | None
    failures: int
    overdue: bool
    running: bool
    copies_lagging: int
    drill_error: str | None
    refresh_error: str | None
    broken: str | None
    retention_error: str | None


_PLAIN_DETAILS: dict[str, Any] = {key: (kind, ...) for key, (kind, _) in fields_of(spec.SETTINGS).items()}
ScheduleDetails = create_model("ScheduleDetails", __base__=_ScheduleStatus, **_PLAIN_DETAILS)


class Schedules(Resource[Schedule]):
    kind = "schedule"
    plural = "schedules"
    settings = ScheduleSettings
    secrets = frozenset(PING_COLUMNS)
    details = ScheduleDetails
    kept_if_omitted = frozenset(
        {"storages", "encrypt_to", "refresh_sql", "drill_every", "drill_days", "rerun_failed", "give_way"}
    )

    def visible(self, user: User) -> QuerySet[Schedule]:
        return visible_to(user, Schedule.objects.select_related("database", "user"))

    def find(self, user: User, name: str) -> Schedule:
        return services.find(user, storable_name(self.kind, name))

    def read(self, row: Schedule) -> dict[str, Any]:
        plan = spec.plan_of(row)
        return {
            "name": plan.name,
            "database": row.database.name,
            "cron": plan.cron_expression,
            "timezone": plan.timezone,
            "enabled": plan.enabled,
            "skip_overlap": plan.overlap == "skip",
            "options": _stored_options(row),
            "keep": _rules(plan.policy),
            "storages": _storage_entries(plan.storages),
            "encrypt_to": plan.seal_to.splitlines(),
            **{name: getattr(plan, column) for name, column in PING_COLUMNS.items()},
            "refresh": plan.refresh_target.name if plan.refresh_target else "",
            "refresh_sql": plan.refresh_sql,
            **_plain_values(row),
            "drill_days": row.drill_days or 0,  # A file cannot express None.
        }

    def describe(self, row: Schedule) -> dict[str, Any]:
        for found in self.describe_all([row]):
            return found
        raise NotFound(f"Schedule {row.name!r} no longer exists.")

    def describe_all(self, rows: Sequence[Schedule]) -> list[dict[str, Any]]:
        """Describe schedules in the given order, with the same number of queries for any number of them."""
        chosen = Schedule.objects.filter(id__in=[row.id for row in rows]).select_related("user")
        found = {row.id: _details(row, health) for row, health in listing.load_with_health(chosen)}
        return [found[row.id] for row in rows if row.id in found]

    def create(self, values: Mapping[str, Any], *, by: User) -> Schedule:
        """Create a schedule. It belongs to the owner of its database."""
        require_role(by, Role.ADMIN)
        given = parse_settings(ScheduleSettings, values)
        with as_invalid_value("database", NotFound):
            database = find_database(by, given.database)
        plan = _plan(given, database, by, zone_given="timezone" in values)
        with _public_names():
            return services.create(database, plan, by=by)

    @transaction.atomic
    def update(
        self, row: Schedule, changes: Mapping[str, Any], *, by: User, is_file: bool = False
    ) -> Schedule:
        """Change a schedule. Naming its refresh target again confirms a new address, except in a file."""
        require_role(by, Role.ADMIN)
        confirm = "refresh" in changes and not is_file
        row = services.get_locked(row, by)
        stored = self.read(row)
        if changes.get("rerun_failed") == 0:  # A backup cannot give way without re-runs.
            stored["give_way"] = False
        given = parse_settings(ScheduleSettings, stored | dict(changes))
        if given.database != row.database.name:
            raise InvalidValue("database", spec.DATABASE_CHANGED_ERROR)
        current = spec.targets_of(row)
        kept = None if "refresh" in changes else row.refresh_target
        plan = _plan(given, row.database, by, zone_given=True, current=current, refreshed=kept)
        with _public_names():
            columns = services.validate(plan, row.database, row, confirm_refresh=confirm)
            if current == plan.storages and all(getattr(row, key) == new for key, new in columns.items()):
                return row
            return services.update(row, plan, by=by, confirm_refresh=confirm)

    def delete(self, row: Schedule, *, by: User) -> None:
        services.delete(row, by=by)

    def avoids_encryption(self, row: Schedule) -> bool:
        return encryption.avoids_encryption(row.database, list(row.storages.all()), row.seal_to)

    def run(self, row: Schedule, *, by: User) -> UUID:
        """Enqueue a backup with the schedule's settings, and return the job's id."""
        try:
            return services.run_now(row, by=by)
        except InvalidFlags as error:
            raise Conflict(f"The schedule's options are invalid. {error}") from error

    def warnings(self, row: Schedule) -> list[str]:
        """Return what is valid but probably unintended in a saved schedule."""
        found = [*cron.warnings(row.cron_expression, row.timezone), encryption.drill_warning(row)]
        return [*filter(None, found), *rules.warnings(row), *reruns.warnings(row)]

    refresh_confirmation = staticmethod(rules.confirmation)


SCHEDULES = Schedules()


def _plan(
    given: _ConvertedSettings,
    database: Database,
    by: User,
    *,
    zone_given: bool,
    current: Sequence[Target] = (),
    refreshed: Database | None = None,
) -> Plan:
    """Convert settings to a `Plan`. `current` and `refreshed` are preferred to others with their names."""
    if given.refresh and refreshed is None:
        with as_invalid_value("refresh", NotFound):
            refreshed = rules.find_target(database, given.refresh, by)
    with as_invalid_value("timezone", cron.CronError):
        zone = read_zone(given.timezone) if zone_given else None
    with as_invalid_value("cron", cron.CronError):
        expression, zone = read_timing(given.cron, zone)
    with _public_names():
        recipients = join_recipients(given.encrypt_to)
    targets = _targets(given.storages, current, database, by)
    plain = {PLAIN_COLUMNS[key]: getattr(given, key) for key in given.model_fields_set & PLAIN_COLUMNS.keys()}
    return Plan(
        name=given.name,
        cron_expression=expression,
        timezone=zone,
        flags=_checked_options(given.options),
        enabled=given.enabled,
        overlap="skip" if given.skip_overlap else "allow",
        policy=given.keep.policy(),
        storages=targets,
        seal_to=recipients,
        refresh_target=refreshed,
        refresh_sql=given.refresh_sql,
        **plain,
        **{column: getattr(given, name) for name, column in PING_COLUMNS.items()},
    )


def _targets(
    entries: Sequence[ScheduleStorage], current: Sequence[Target], database: Database, by: User
) -> list[Target]:
    """Look up the storage of each entry, preferring those in `current`, and pair it with its retention."""
    known = {target.storage.name: target.storage for target in current}
    given_names = [entry.name for entry in entries]
    current_names = [target.storage.name for target in current]
    targets: list[Target] = []
    for position, entry in enumerate(entries):
        if given_names == current_names:  # Storages of different owners can have the same name.
            storage = current[position].storage
        else:
            with as_invalid_value("storages", NotFound):
                storage = known.get(entry.name) or find_storage(database, entry.name, by=by)
        targets.append(Target(storage, entry.keep.policy()))
    return targets


def _checked_options(given: dict[str, Any]) -> dict[str, Any]:
    for name in given:
        if name not in options.BY_NAME:
            field = f"options.{name}" if SETTING_NAME.fullmatch(name) else "options"
            raise InvalidValue(field, "This option does not exist. Names are written as in `exclude_tables`.")
    try:
        return DumpFlags.from_dict(given).to_dict()
    except InvalidFlags as error:
        problem = error.problems[0]
        named = (FIELDS.get(option.name) for option in options_named(problem))
        field = next((f"options.{name}" for name in named if name in given), "options")
        raise InvalidValue(field, problem) from error


@contextmanager
def _public_names() -> Iterator[None]:
    """Report the errors of `schedules.services` under the names of the settings."""
    try:
        with as_invalid_value("cron", cron.CronError):
            yield
    except InvalidAgeKey:  # Its message quotes the text, which may be a misplaced secret.
        message = "Each item must be a public age key, which starts with age1 and has 62 characters."
        raise InvalidValue("encrypt_to", message) from None
    except InvalidValue as error:
        error.field = SETTING_OF_COLUMN.get(error.field, error.field)
        raise


def _plain_values(row: Schedule) -> dict[str, Any]:
    return {key: getattr(row, column) for key, column in PLAIN_COLUMNS.items()}


def _stored_options(row: Schedule) -> dict[str, Any]:
    return dict(row.flags) if isinstance(row.flags, Mapping) else {}


def _rules(policy: Policy) -> dict[str, int | str]:
    found = {rule.name.removeprefix("keep_"): getattr(policy, rule.name) for rule in fields(policy)}
    return {rule: exact_size(value) if rule == "bytes" else value for rule, value in found.items() if value}


def _storage_entries(targets: Sequence[Target]) -> list[Any]:
    """Return the storages as names, or as tables if any has its own retention rules."""
    if not any(target.policy.is_set for target in targets):
        return [target.storage.name for target in targets]
    return [
        {"name": target.storage.name} | ({"keep": _rules(target.policy)} if target.policy.is_set else {})
        for target in targets
    ]


def _details(row: Schedule, health: ScheduleHealth) -> dict[str, Any]:
    values = listing.as_dict(row, health) | {
        "owner": row.user.get_username(),
        "managed_by": row.managed_by,
        "skip_overlap": row.overlap == "skip",
        "options": _stored_options(row),
        **_plain_values(row),
        "encrypt_to": row.seal_to.splitlines(),
        "health_checks": [kind for kind in PingKind.values if getattr(row, f"ping_{kind}_url")],
    }
    return ScheduleDetails.model_validate(values).model_dump(mode="json")
