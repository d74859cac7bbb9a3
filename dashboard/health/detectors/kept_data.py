"""The problems that data kept for Undo causes on its server, as `jobs.undo.hazards` has recorded them."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from django.db.models import Q, Value
from psycopg import sql

from dashboard.health.problem_kinds import KEPT_ROWS, KEPT_SLOTS
from dashboard.health.problems import Problem, Scope, admin_path
from jobs.models import MigrationJob, RestoreJob
from jobs.undo.hazards import Hazard
from pgbr.invocation import command
from pgbr.util.text import format_names

DETAILS = {
    Hazard.SLOTS: "These slots retain WAL, and get no changes from the live database: {}.",
    Hazard.PUBLICATIONS: "These publications include the rows, so subscribers fail or receive them: {}.",
    Hazard.FAILING_DUMPERS: "The rows make pg_dump fail for these roles: {}.",
    Hazard.LOOPING_VIEWS: "The view {} makes pg_dump warn, and can break the restore of its dump.",
    Hazard.EXTRA_READERS: "These roles can read the rows, but not the whole table that they came from: {}.",
}
COLUMNS = ("id", "user_id", "target_name", "kept_name", "kept_hazards")


def kept_data_problems(scope: Scope) -> Iterator[Problem]:
    is_harmful = Q(kept_name__isnull=False, kept_hazards__isnull=False)
    restores = scope.visible(RestoreJob.objects.filter(is_harmful)).order_by()
    migrations = scope.visible(MigrationJob.objects.filter(is_harmful)).order_by()
    rows = restores.values(*COLUMNS, model=Value("jobs/restorejob")).union(
        migrations.values(*COLUMNS, model=Value("jobs/migrationjob"))
    )
    for row in rows.order_by("kept_name"):
        yield _problem(row)


def _problem(row: Mapping[str, Any]) -> Problem:
    hazards = row["kept_hazards"]
    details = []
    for hazard, template in DETAILS.items():
        if hazard in hazards:
            details.append(template.format(format_names(hazards[hazard])))
    if Hazard.SLOTS in hazards:
        kind, name = KEPT_SLOTS, f'The previous database "{row["kept_name"]}"'
        drops = [f"SELECT pg_drop_replication_slot({sql.quote(slot)});" for slot in hazards[Hazard.SLOTS]]
        remedy = f"{kind.remedy} To drop them, run: {' '.join(drops)}"
    else:
        kind, name = KEPT_ROWS, f'{row["kept_name"]} in "{row["target_name"]}"'
        remedy = f"If you no longer need Undo, run `{command('undo')} {row['id']} --drop`."
    return Problem(
        kind,
        name,
        admin_path(row["model"], row["id"]),
        " ".join(details),
        remedy=remedy,
        key=str(row["id"]),
        user_id=row["user_id"],
    )
