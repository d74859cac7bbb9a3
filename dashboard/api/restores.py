"""The operations that check and start restores and migrations."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Literal
from uuid import UUID

from django.contrib.auth.models import User
from django.http import HttpRequest, JsonResponse
from ninja import Router
from pydantic import BaseModel, Field

from dashboard import idempotency
from dashboard.api.backups import find_backup
from dashboard.api.errors import options_in, require_confirmation, value_of
from dashboard.api.jobs import start_job
from dashboard.api.requests import caller
from dashboard.api.schemas import Accept, Id, Job, RequestBody, options_schema
from dashboard.api_errors import ApiError
from jobs import services
from jobs.access.roles import visible_to
from jobs.catalog.encryption import require_key
from jobs.catalog.latest import LATEST_PREFIX, choose_backup
from jobs.connections.conninfo import parse_connection
from jobs.errors import InvalidValue, NotFound, ServiceError
from jobs.migrate.dump_options import DUMP_OPTIONS, migration_dump_flags
from jobs.models import BackupJob, Database, Upload
from jobs.requests.approval import Blocked, Checked, NotConfirmed, check_order
from jobs.requests.build import MAX_KEY_CHARS, Choices, build_migration, build_restore, read_choices
from pgbr.crypto.age import parse_private_keys
from pgbr.postgres.client.connection.user_input import is_connection_string, read_connection
from pgbr.postgres.restore.options import DEFAULT_PRESET, MIGRATION_FIELDS, MODES, PRESETS, RESTORE_FIELDS

router = Router(tags=["Restores and migrations"])

RestoreOptions = options_schema("RestoreOptions", RESTORE_FIELDS)
MigrationOptions = options_schema("MigrationOptions", MIGRATION_FIELDS)
MigrationDumpOptions = options_schema("MigrationDumpOptions", DUMP_OPTIONS)
WRITE_ONLY: dict[str, Any] = {"writeOnly": True}
# A checked order, and remarks on the request.
Reviewed = tuple[Checked[Any], list[str]]


class TargetRequest(RequestBody):
    target_name: str | None = Field(
        None,
        description="The target database's name on its server. Default: the one in the URL. If that is "
        "postgres, a migration without a mode creates a database with the source's name.",
    )
    mode: Literal[MODES] | None = Field(  # type: ignore[valid-type]
        None, description="Default: new with `target_name`, otherwise the mode that the check suggests."
    )
    preset: Literal[tuple(PRESETS)] = Field(  # type: ignore[valid-type]
        DEFAULT_PRESET,
        description="Defaults for `options`: the same server, another server, or a managed service.",
    )
    confirm: str | None = Field(
        None, description="The target's name on its server. The modes replace and existing require it."
    )
    accept: Accept = []


class StoredSourceRequest(TargetRequest):
    into: str = Field(description="The database whose server and credentials are used.")
    private_key: str | None = Field(
        None,
        max_length=MAX_KEY_CHARS,
        description="The key of an encrypted source. It is erased when the job ends.",
        json_schema_extra=WRITE_ONLY,
    )
    options: RestoreOptions = Field(default_factory=RestoreOptions)  # type: ignore[valid-type]


class RestoreRequest(StoredSourceRequest):
    model_config = {
        "json_schema_extra": {"examples": [{"backup": "latest:shop", "into": "shop", "target_name": "copy"}]}
    }

    backup: str | None = Field(
        None, description=f"A backup's ID, or {LATEST_PREFIX}NAME for a database's newest full backup."
    )
    upload: Id | None = Field(None, description="An upload's ID, instead of `backup`.")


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
    risk: dict[str, Any] | None = Field(description="If it is a risk, its `name`, `objects` and `count`.")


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


@router.post("/restores/check", response=Check, url_name="check-restore")
def check_restore(request: HttpRequest, body: RestoreRequest) -> JsonResponse:
    """Run the pre-flight check for a restore, and change nothing. This can take up to a minute."""
    return check_response(*_check_restore(caller(request), body))


@router.post("/restores", response={202: Job}, url_name="start-restore")
def start_restore(request: HttpRequest, body: RestoreRequest) -> JsonResponse:
    """Run the pre-flight check, and queue a restore. The check's warnings are in `warnings`."""
    return start_checked(request, body.confirm, partial(_check_restore, caller(request), body))


@router.post("/migrations/check", response=Check, url_name="check-migration")
def check_migration(request: HttpRequest, body: MigrationRequest) -> JsonResponse:
    """Run the pre-flight check for a migration, and change nothing. This can take up to a minute."""
    return check_response(*_check_migration(caller(request), body))


@router.post("/migrations", response={202: Job}, url_name="start-migration")
def start_migration(request: HttpRequest, body: MigrationRequest) -> JsonResponse:
    """Run the pre-flight check, and queue a migration. The check's warnings are in `warnings`."""
    return start_checked(request, body.confirm, partial(_check_migration, caller(request), body))


def check_response(checked: Checked[Any], notes: list[str]) -> JsonResponse:
    values = checked.result.as_dict(checked.order.mode, checked.order.target_name)
    return JsonResponse(values | {"notes": notes})


def start_checked(request: HttpRequest, confirm: str | None, check: Callable[[], Reviewed]) -> JsonResponse:
    """Run a request's pre-flight check, and return 202 with its job unless that refuses it."""

    def approved() -> tuple[Callable[[], UUID], list[str]]:
        checked, notes = check()
        warnings = [*notes, *checked.result.warnings]
        try:
            checked.approve(confirm)
        except Blocked as error:
            raise ApiError(409, "preflight_failed", str(error)) from error
        except NotConfirmed as error:
            require_confirmation(None, checked.order.target_name, " ".join([f"{error}.", *warnings]))
        return partial(checked.enqueue, confirm), warnings

    def check_and_enqueue() -> UUID:
        enqueue, _ = approved()
        return enqueue()

    # The check is slow, so it runs before the transaction that records the idempotency key. A retry skips
    # it, because the first job may have changed the target by now.
    with options_in("options"):
        if idempotency.is_used(request, caller(request)):
            return start_job(request, check_and_enqueue)
        return start_job(request, *approved())


def choices_in(body: StoredSourceRequest | MigrationRequest, keys: Sequence[str] = ()) -> Choices:
    return read_choices(body.target_name, body.mode, _given(body.options), preset=body.preset, keys=keys)


def _check_restore(user: User, body: RestoreRequest) -> Reviewed:
    with value_of("into"):
        into = services.find_database(user, body.into)
    source, note = _find_source(user, body)
    with value_of("private_key", ServiceError):
        keys = parse_private_keys(body.private_key or "")
        require_key(source, keys)
    with options_in("options"):
        order = build_restore(source, into, choices_in(body, keys))
        return check_order(order, by=user).accepting(body.accept), [note] if note else []


def _find_source(user: User, body: RestoreRequest) -> tuple[BackupJob | Upload, str]:
    """Return the backup or upload to restore, and a note if the backup is partial or not the newest."""
    require_one(body, "backup", "upload")
    if body.backup is None:
        uploads = Upload.objects.filter(id=_parse_id("upload", body.upload or ""))
        with value_of("upload"):
            if upload := visible_to(user, uploads).first():
                return upload, ""
            raise NotFound(f"Upload {body.upload} was not found. GET /api/uploads lists uploads.")
    return backup_in(user, body.backup)


def backup_in(user: User, reference: str) -> tuple[BackupJob, str]:
    """Return the backup that the field `backup` names, and a note if it is partial or not the newest."""
    with value_of("backup"):
        return choose_backup(user, reference, lambda text: find_backup(user, _parse_id("backup", text)))


def _check_migration(user: User, body: MigrationRequest) -> Reviewed:
    source, source_notes = _endpoint(user, body, "source")
    target, target_notes = _endpoint(user, body, "target")
    dump = _given(body.dump_options)
    with options_in("dump_options"):
        migration_dump_flags(dump, staged=body.staged)
    with options_in("options"):
        order = build_migration(source, target, choices_in(body), dump, staged=body.staged, by=user)
        return check_order(order, by=user).accepting(body.accept), source_notes + target_notes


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


def require_one(body: RequestBody, *names: str) -> None:
    given = [name for name in names if getattr(body, name) is not None]
    if not given:
        choices = " or ".join(f"`{name}`" for name in names)
        raise ApiError(422, "missing_field", f"{choices} is required.", names[0])
    if len(given) > 1:
        raise InvalidValue(given[1], f"Give either `{given[0]}` or `{given[1]}`, not both.")


def _parse_id(name: str, text: str) -> UUID:
    try:
        return UUID(text)
    except ValueError:
        other = f" or {LATEST_PREFIX}NAME" if name == "backup" else ""
        raise InvalidValue(name, f"`{name}` must be a complete ID{other}.") from None


def _given(options: BaseModel) -> dict[str, Any]:
    return options.model_dump(exclude_unset=True)
