"""The operations that check and start restores and migrations."""

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, Literal
from uuid import UUID

from django.contrib.auth.models import User
from django.http import HttpRequest, JsonResponse
from ninja import Router
from pydantic import BaseModel, Field

from dashboard.api import idempotency
from dashboard.api.backups import find_backup
from dashboard.api.errors import in_api_terms, options_in, require_confirmation, value_of
from dashboard.api.jobs import start_job
from dashboard.api.requests import caller
from dashboard.api.schemas import Id, Job, RequestBody, options_schema
from dashboard.api_errors import ApiError
from jobs import services
from jobs.catalog.encryption import require_key
from jobs.crypto.age import parse_private_keys
from jobs.databases.conninfo import conninfo_for, parse_connection
from jobs.errors import InvalidValue, NotFound, ServiceError
from jobs.management.arguments import LATEST_PREFIX, MAX_KEY_FILE_CHARS, backup_to_restore
from jobs.management.target_command import describe_consequence
from jobs.migrate.dump_options import DUMP_OPTIONS, dump_side_errors
from jobs.migrate.enqueue import MigrationOrder, endpoint_dbname
from jobs.migrate.processor import migration_dump_flags
from jobs.models import BackupJob, Database, Upload
from jobs.pgtools.connection.user_input import is_connection_string, read_connection
from jobs.pgtools.restore.options import DESTRUCTIVE_MODES, MIGRATION_FIELDS, MODES, PRESETS, RESTORE_FIELDS
from jobs.pitr.recovery.enqueue import RecoveryOrder, enqueue_recovery
from jobs.restore.check import CheckResult
from jobs.restore.enqueue import RestoreOrder, implied_mode, preset_flags
from jobs.restore.target.names import name_problem
from jobs.roles import visible_to

router = Router(tags=["Restores and migrations"])

RestoreOptions = options_schema("RestoreOptions", RESTORE_FIELDS)
MigrationOptions = options_schema("MigrationOptions", MIGRATION_FIELDS)
MigrationDumpOptions = options_schema("MigrationDumpOptions", DUMP_OPTIONS)
WRITE_ONLY: dict[str, Any] = {"writeOnly": True}


class TargetRequest(RequestBody):
    target_name: str | None = Field(
        None, description="The target database's name on its server. Default: the one in the URL."
    )
    mode: Literal[MODES] | None = Field(  # type: ignore[valid-type]
        None, description="Default: new with `target_name`, otherwise the mode that the check suggests."
    )
    preset: Literal[tuple(PRESETS)] = Field(  # type: ignore[valid-type]
        "same", description="Defaults for `options`: the same server, another server, or a managed service."
    )
    confirm: str | None = Field(
        None, description="The target's name on its server. The modes replace and existing require it."
    )


class RestoreRequest(TargetRequest):
    model_config = {
        "json_schema_extra": {"examples": [{"backup": "latest:shop", "into": "shop", "target_name": "copy"}]}
    }

    backup: str | None = Field(
        None, description=f"A backup's ID, or {LATEST_PREFIX}NAME for a database's newest full backup."
    )
    upload: Id | None = Field(None, description="An upload's ID, instead of `backup`.")
    into: str = Field(description="The database whose server and credentials are used.")
    private_key: str | None = Field(
        None,
        max_length=MAX_KEY_FILE_CHARS,
        description="The key of an encrypted source. It is erased when the job ends.",
        json_schema_extra=WRITE_ONLY,
    )
    options: RestoreOptions = Field(default_factory=RestoreOptions)  # type: ignore[valid-type]


class MigrationRequest(TargetRequest):
    model_config = {"json_schema_extra": {"examples": [{"source": "shop", "target": "staging"}]}}

    source: str | None = Field(None, description="The source database's name in pgbr.")
    source_url: str | None = Field(None, description="Instead of `source`.", json_schema_extra=WRITE_ONLY)
    target: str | None = Field(None, description="The database whose server and credentials are used.")
    target_url: str | None = Field(None, description="Instead of `target`.", json_schema_extra=WRITE_ONLY)
    staged: bool = Field(False, description="Dump to the worker's disk first.")
    options: MigrationOptions = Field(default_factory=MigrationOptions)  # type: ignore[valid-type]
    dump_options: MigrationDumpOptions = Field(default_factory=MigrationDumpOptions)  # type: ignore[valid-type]


class Finding(BaseModel):
    level: Literal["stop", "warn", "ok"]
    title: str
    detail: str
    remedy: str


class Check(BaseModel):
    """The result of a pre-flight check, as commands print it with `--check --json`, and notes."""

    stops: bool = Field(description="Whether a finding prevents the job.")
    mode: str = Field(description="The given or suggested mode. It is empty if no default is safe.")
    host: str
    target_name: str = Field(description="The value that `confirm` must have.")
    findings: list[Finding]
    tables_removed: list[str]
    tables_emptied: list[str]
    tables_unverified: list[str]
    notes: list[str] = Field(description="Remarks on the request, such as that the backup is partial.")


@dataclass(frozen=True)
class Checked:
    """A request that has been through the pre-flight check, with its mode set."""

    order: RestoreOrder | MigrationOrder | RecoveryOrder
    result: CheckResult
    notes: list[str] = field(default_factory=list)

    @property
    def warnings(self) -> list[str]:
        return [in_api_terms(text) for text in (*self.notes, *self.result.warnings)]

    def response(self) -> JsonResponse:
        values = self.result.as_dict(self.order.mode, self.order.target_name)
        values["findings"] = [
            {key: in_api_terms(text) for key, text in finding.items()} for finding in values["findings"]
        ]
        return JsonResponse(values | {"notes": self.notes})

    def approve(self, confirm: str | None) -> None:
        """Refuse the request if a finding blocks it, or if it is destructive and not confirmed."""
        if self.result.stops:
            raise ApiError(409, "preflight_failed", in_api_terms(self.result.refusal))
        if self.order.mode in DESTRUCTIVE_MODES:
            effect = " ".join([f"{describe_consequence(self.order, self.result)}.", *self.warnings])
            require_confirmation(confirm, self.order.target_name, effect)

    def enqueue(self, by: User) -> UUID:
        with options_in("options"):
            if isinstance(self.order, RestoreOrder):
                return services.enqueue_restore(self.order, by=by)
            if isinstance(self.order, RecoveryOrder):
                return enqueue_recovery(self.order, by=by)
            return services.enqueue_migration(self.order, by=by)


@router.post("/restores/check", response=Check, url_name="check-restore")
def check_restore(request: HttpRequest, body: RestoreRequest) -> JsonResponse:
    """Run the pre-flight check for a restore, and change nothing. This can take up to a minute."""
    return _check_restore(caller(request), body).response()


@router.post("/restores", response={202: Job}, url_name="start-restore")
def start_restore(request: HttpRequest, body: RestoreRequest) -> JsonResponse:
    """Run the pre-flight check, and queue a restore. The check's warnings are in `warnings`."""
    return start_checked(request, body, partial(_check_restore, caller(request), body))


@router.post("/migrations/check", response=Check, url_name="check-migration")
def check_migration(request: HttpRequest, body: MigrationRequest) -> JsonResponse:
    """Run the pre-flight check for a migration, and change nothing. This can take up to a minute."""
    return _check_migration(caller(request), body).response()


@router.post("/migrations", response={202: Job}, url_name="start-migration")
def start_migration(request: HttpRequest, body: MigrationRequest) -> JsonResponse:
    """Run the pre-flight check, and queue a migration. The check's warnings are in `warnings`."""
    return start_checked(request, body, partial(_check_migration, caller(request), body))


def start_checked(request: HttpRequest, body: TargetRequest, check: Callable[[], Checked]) -> JsonResponse:
    """Run a request's pre-flight check, and return 202 with its job unless that refuses it."""
    user = caller(request)

    def approved() -> Checked:
        found = check()
        found.approve(body.confirm)
        return found

    # The check is slow, so it runs before the transaction that records the idempotency key. A retry skips
    # it, because the first job may have changed the target by now.
    if idempotency.is_used(request, user):
        return start_job(request, lambda: approved().enqueue(user))
    checked = approved()
    return start_job(request, partial(checked.enqueue, user), checked.warnings)


def _check_restore(user: User, body: RestoreRequest) -> Checked:
    with value_of("into"):
        into = services.find_database(user, body.into)
    source, note = _find_source(user, body)
    with value_of("private_key", ServiceError):
        keys = parse_private_keys(body.private_key or "")
        require_key(source, keys)
    mode = implied_mode(body.mode, body.target_name)
    with options_in("options"):
        order = RestoreOrder(
            database=into,
            mode=mode,
            target_name=given_target_name(body) or conninfo_for(into).dbname,
            flags=preset_flags(body.preset, _given(body.options), mode),
            backup=source if isinstance(source, BackupJob) else None,
            upload=source if isinstance(source, Upload) else None,
            keys=keys,
        )
        result = services.check_restore(order, by=user)
    return Checked(replace(order, mode=mode or result.suggested_mode), result, [note] if note else [])


def _find_source(user: User, body: RestoreRequest) -> tuple[BackupJob | Upload, str]:
    """Return the backup or upload to restore, and a note if the backup is partial or not the newest."""
    require_one(body, "backup", "upload")
    if body.backup is None:
        uploads = Upload.objects.filter(id=_parse_id("upload", body.upload or ""))
        with value_of("upload"):
            if upload := visible_to(user, uploads).first():
                return upload, ""
            raise NotFound(f"Upload {body.upload} was not found. GET /api/uploads lists uploads.")
    with value_of("backup"):
        if body.backup.startswith(LATEST_PREFIX):
            return backup_to_restore(user, body.backup)
        return backup_to_restore(user, str(find_backup(user, _parse_id("backup", body.backup)).id))


def _check_migration(user: User, body: MigrationRequest) -> Checked:
    source, source_notes = _endpoint(user, body, "source")
    target, target_notes = _endpoint(user, body, "target")
    mode, dump_flags = implied_mode(body.mode, body.target_name), _given(body.dump_options)
    with options_in("dump_options"), dump_side_errors():
        migration_dump_flags(dump_flags, staged=body.staged)
    with options_in("options"):
        order = MigrationOrder(
            source=source,
            target=target,
            mode=mode,
            target_name=given_target_name(body) or endpoint_dbname(target, user),
            dump_flags=dump_flags,
            restore_flags=preset_flags(body.preset, _given(body.options), mode),
            staged=body.staged,
        )
        result = services.check_migration(order, by=user)
    return Checked(replace(order, mode=mode or result.suggested_mode), result, source_notes + target_notes)


def _endpoint(user: User, body: MigrationRequest, side: str) -> tuple[Database | str, list[str]]:
    """Return a migration's source or target, and notes on what was left out of its connection string."""
    require_one(body, side, f"{side}_url")
    if (name := getattr(body, side)) is not None:
        if is_connection_string(name):  # An error about an unknown name would quote its password.
            raise InvalidValue(side, f"`{side}` takes a database's name. Put a URL in `{side}_url`.")
        with value_of(side):
            return services.find_database(user, name), []
    with value_of(f"{side}_url"):
        found = read_connection(getattr(body, f"{side}_url"))
        parse_connection(found.url, owner=user)
    return found.url, list(found.notes)


def require_one(body: RequestBody, first: str, second: str) -> None:
    given = [name for name in (first, second) if getattr(body, name) is not None]
    if not given:
        raise ApiError(422, "missing_field", f"`{first}` or `{second}` is required.", first)
    if len(given) > 1:
        raise InvalidValue(second, f"Give either `{first}` or `{second}`, not both.")


def given_target_name(body: TargetRequest) -> str | None:
    """Return the given target name. An empty one is refused, because it is usually an unset variable."""
    if body.target_name is not None and (problem := name_problem(body.target_name)):
        raise InvalidValue("target_name", problem)
    return body.target_name


def _parse_id(name: str, text: str) -> UUID:
    try:
        return UUID(text)
    except ValueError:
        other = f" or {LATEST_PREFIX}NAME" if name == "backup" else ""
        raise InvalidValue(name, f"`{name}` must be a complete ID{other}.") from None


def _given(options: BaseModel) -> dict[str, Any]:
    return options.model_dump(exclude_unset=True)
