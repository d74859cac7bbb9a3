"""Who may start a repair and see its row values. Both need the same rights."""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import asdict, dataclass, field, replace
from datetime import datetime
from itertools import chain
from typing import Any
from uuid import UUID

from django.contrib.auth.models import User

from jobs.access.audit import record_action
from jobs.access.roles import Role, require_role, visible_to
from jobs.connections.conninfo import conninfo_for
from jobs.errors import Conflict, NotFound, ServiceError
from jobs.kinds import PREVIEWS, REPAIRS
from jobs.models import RestoreJob
from jobs.pitr.servers import require_superuser
from jobs.repair.engine.model.headline import Origin
from jobs.repair.engine.model.nearby import NearbyValues
from jobs.repair.engine.model.report import CommonValue, RepairReport
from jobs.repair.engine.model.row_list import ListedRow, RowList
from jobs.repair.engine.model.samples import Blocker, Sample
from jobs.repair.engine.model.secret_values import SecretMask
from jobs.repair.orders.order import RepairOrder, recorded_order, recorded_report
from jobs.repair.previews import stored
from jobs.repair.selections.selection import Filter
from jobs.restore.enqueue import refuse_protected, require_visible
from jobs.restore.token_limits import require_own_target
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.postgres.client.errors import InvalidConninfo
from pgbr.util.text import iso_time

PLACEHOLDER = re.compile(r"\[secret \d+\]")


@dataclass(frozen=True)
class RowValues:
    """A job's samples and all else that has row values, which are deleted at `expires_at`.

    Password hashes and tokens are masked, except in the JSON of `as_dict`, which takes them from `unmasked`.
    """

    expires_at: datetime
    samples: list[Sample] = field(repr=False)
    conditions: Filter = field(repr=False)
    common_values: list[CommonValue] = field(repr=False)
    notes: list[str] = field(repr=False)
    nearby: list[NearbyValues] = field(repr=False)
    origin: Origin | None = field(repr=False)
    blockers: list[Blocker] = field(repr=False)
    unmasked: RowValues | None = field(default=None, repr=False)

    def as_dict(self) -> dict[str, Any]:
        if self.unmasked:
            return self.unmasked.as_dict()
        return {
            "samples": [asdict(sample) for sample in self.samples if not sample.stays],
            "staying_rows": [asdict(sample) for sample in self.samples if sample.stays],
            "common_values": list(map(asdict, self.common_values)),
            "sample_notes": self.notes,
            "nearby_values": list(map(asdict, self.nearby)),
            "blockers": [blocker.as_dict() for blocker in self.blockers],
            "samples_expire_at": iso_time(self.expires_at),
        }


def find_repair(user: User, job_id: UUID) -> RestoreJob:
    """Return a repair or preview that the user may see. Raises `NotFound`."""
    row = visible_to(user, RestoreJob.objects.filter(id=job_id, kind__in=(*REPAIRS, *PREVIEWS))).first()
    if row is None:
        raise NotFound(f"Repair or preview {job_id} was not found.")
    return row


def require_rights(order: RepairOrder, by: User) -> None:
    """Raise `ServiceError` unless the user may restore into the target, and may read the source."""
    if order.source.server is not None:
        require_superuser(by)  # Check this first, so that the error names the required role.
    require_role(by, Role.OPERATOR)
    require_visible(order.database, by)
    for backup in order.source.backups:
        require_visible(backup, by)
    conninfo = conninfo_for(order.database)
    require_own_target(by, conninfo, order.target_name)
    refuse_protected(conninfo, order.target_name)


def may_see_values(row: RestoreJob, user: User) -> bool:
    """Return whether the user has the rights for `view_rows`, which are also those to apply a preview."""
    try:
        require_job_rights(row, user)
    except ServiceError, InvalidConninfo, CannotDecrypt:
        return False
    return True


def view_rows(row: RestoreJob, *, by: User) -> RowValues:
    """Return the row values of a preview, or of a repair with conflicts, and record the view.

    Raises `ServiceError` if the user lacks the rights, and `Conflict` if the job has no such values.
    """
    require_job_rights(row, by)
    until, samples = stored.available_until(row), stored.load_samples(row)
    if until is None or samples is None:
        raise Conflict(
            f"Job {row.id} has no sample rows. A preview or a repair with conflicts keeps them for less "
            "than a day."
        )
    record_action(by, "view rows", row, target=row.target_name)
    values = RowValues(
        until,
        samples,
        stored.load_filter(row),
        stored.load_common_values(row),
        stored.load_notes(row),
        stored.load_nearby_values(row),
        stored.load_origin(row),
        stored.load_blockers(row),
    )
    return _masked(values, recorded_report(row.repair_record.result))


def _masked(values: RowValues, report: RepairReport | None) -> RowValues:
    mask = SecretMask()
    samples = [mask.sample(sample) for sample in values.samples]
    tables = {group.id: group.table for group in report.groups} if report else {}
    common_values = []
    for common in values.common_values:
        value = mask.value(tables.get(common.group, ""), common.column, common.value)
        common_values.append(replace(common, value=value))
    nearby = []
    for line in values.nearby:
        titles = list(map(mask.text, line.titles))
        nearby.append(replace(line, values=mask.values("", line.values), titles=titles))
    if origin := values.origin:
        origin = replace(origin, key=mask.values(origin.table, origin.key), title=mask.text(origin.title))
    notes = list(map(mask.text, values.notes))
    blockers = [replace(one, samples=list(map(mask.sample, one.samples))) for one in values.blockers]
    return RowValues(
        values.expires_at, samples, values.conditions, common_values, notes, nearby, origin, blockers, values
    )


def view_row_list(row: RestoreJob, search: str = "", *, by: User) -> tuple[RowList, list[ListedRow]]:
    """Return a preview's list and its rows that show a text, and record the view. Raises as `view_rows` does.

    The rows are not masked yet, because only a few are shown at a time. Call `masked_rows` for those.
    """
    require_job_rights(row, by)
    listed = stored.load_row_list(row)
    if listed is None:
        raise Conflict(
            f"Job {row.id} has no list of rows. Only a preview of several rows has one, for less than a day."
        )
    record_action(by, "view rows", row, target=row.target_name)
    wanted = search.strip().casefold()
    return listed, [one for one in listed.rows if not wanted or _shows(one, wanted)]


def masked_rows(rows: Iterable[ListedRow]) -> list[ListedRow]:
    mask = SecretMask()
    masked = []
    for row in rows:
        values = mask.values(row.table, row.values)
        written = mask.values(row.table, row.written)
        masked.append(replace(row, values=values, written=written, title=mask.text(row.title)))
    return masked


def _shows(row: ListedRow, wanted: str) -> bool:
    """Return whether a row has a text outside its secrets, which a search could otherwise spell out."""
    if not any(wanted in text.casefold() for text in row.texts):  # Masking every row would be slow.
        return False
    (masked,) = masked_rows([row])
    parts = chain.from_iterable(map(PLACEHOLDER.split, masked.texts))
    return any(wanted in part.casefold() for part in parts)


def download_skipped(row: RestoreJob, *, by: User) -> bytes:
    """Return a job's rows with conflicts as CSV, and record that. Raises the errors of `view_rows`."""
    require_job_rights(row, by)
    content = stored.load_skipped(row)
    if content is None:
        raise Conflict(
            f"Job {row.id} has no skipped rows. A preview or a repair with conflicts keeps them for less "
            "than a day."
        )
    record_action(by, "download rows", row, target=row.target_name)
    return content


def require_job_rights(row: RestoreJob, by: User) -> None:
    """Raise `ServiceError` unless the user may see the job and could start it now."""
    require_role(by, Role.OPERATOR)
    require_visible(row, by)
    require_rights(recorded_order(row), by)
