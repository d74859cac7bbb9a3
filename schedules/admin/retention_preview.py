"""A preview of what an unsaved retention policy would delete."""

from __future__ import annotations

from copy import copy
from dataclasses import dataclass, field
from uuid import UUID

from django.conf import settings

from schedules import prune
from schedules.admin.form_set import ScheduleForms
from schedules.cron import CronError
from schedules.models import Schedule
from schedules.prune import CopyOutcome
from schedules.retention import Policy
from schedules.spec import targets_of


@dataclass(frozen=True)
class RetentionPreview:
    """The copies that an unsaved policy would delete or keep.

    `now` lists those that the saved policy also deletes, which cannot be undone. `later` lists those that
    only the new policy deletes. `failure` explains why no preview is possible.
    """

    now: list[CopyOutcome] = field(default_factory=list)
    later: list[CopyOutcome] = field(default_factory=list)
    kept: list[CopyOutcome] = field(default_factory=list)
    failure: str = ""
    zone: str = "UTC"  # The time zone in which times are shown, matching the reasons.

    @property
    def trash_days(self) -> int:
        return int(settings.TRASH_DAYS)


def preview_retention(schedule: Schedule | None, parts: ScheduleForms) -> RetentionPreview:
    """Preview retention with the form's rules, storages and time zone.

    The preview is empty for a new schedule, which has no backups.
    """
    if schedule is None:
        return RetentionPreview()
    try:
        typed = copy(schedule)
        typed.timezone = parts.timing.zone_or(schedule.timezone)
        outcomes = prune.preview_pruning(typed, parts.keeping.policy(), parts.rows.targets())
        saved = prune.preview_pruning(schedule, Policy.of(schedule), targets_of(schedule))
    except CronError as error:
        return RetentionPreview(failure=f"The schedule as it is saved: {error}")
    gone = {_key(outcome) for outcome in saved if outcome.delete}
    deleted = [outcome for outcome in outcomes if outcome.delete]
    return RetentionPreview(
        now=[outcome for outcome in deleted if _key(outcome) in gone],
        later=[outcome for outcome in deleted if _key(outcome) not in gone],
        kept=[outcome for outcome in outcomes if not outcome.delete],
        zone=typed.timezone,
    )


def _key(outcome: CopyOutcome) -> tuple[UUID, UUID]:
    return outcome.backup.pk, outcome.storage.pk
