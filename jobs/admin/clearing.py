"""The confirmation page for bulk deletion of jobs: what is deleted, what is skipped and why."""

from __future__ import annotations

from typing import Any

from django.conf import settings
from django.contrib import messages
from django.contrib.admin.options import ModelAdmin
from django.http import HttpRequest, HttpResponseBase
from django.shortcuts import redirect
from django.urls import reverse
from django.utils.html import format_html

from jobs import clearing
from jobs.admin import formats
from jobs.admin.base import account
from jobs.admin.deletion import Plan, confirmed
from jobs.admin.pages import REFUSALS
from jobs.clearing import Chosen, Outlook, is_for_good

TRASH = "admin:jobs_backupjob_changelist"


def clear(
    owner: ModelAdmin[Any],
    request: HttpRequest,
    chosen: Chosen,
    *,
    back: str,
    for_good: bool = False,
    reason: str = "",
) -> HttpResponseBase:
    """Ask for confirmation, then delete the selected entries that can be deleted."""
    by = account(request)

    def destroy() -> HttpResponseBase:
        try:
            done = clearing.clear(chosen, by=by, for_good=for_good, reason=reason)
        except REFUSALS as error:
            messages.error(request, str(error))
        else:
            _tell(request, done, for_good)
        return redirect(back)

    outlook = clearing.look(chosen, by=by, for_good=for_good)
    return confirmed(owner, request, plan_of(outlook, for_good), destroy, back=back)


def plan_of(found: Outlook, for_good: bool) -> Plan:
    what = in_words(found)
    stays = [_left_out(each) for each in found.left_out]
    nothing = not (found.jobs or found.changes)
    return Plan(
        title=f"Delete {what}" if what else "Delete from the history",
        word=_word(found),
        lost=[*_lost_backups(found), *_lost_lines(found)],
        kept=[*stays, "The databases themselves are not touched, on whatever server."],
        blocked=[*(stays if nothing else []), "There is none to delete."] if nothing else [],
        steps=_steps(found, for_good),
        purpose=_purpose(found, for_good),
        cannot="Nothing of this can be deleted now.",
    )


def in_words(found: Outlook) -> str:
    """Summarize a deletion, such as "2 backups of shop, 1 restore and 5 lines of activity"."""
    only = found.databases[0] if len(found.databases) == 1 else ""
    parts = [
        counted(found.backups, "backup") + (f" of {only}" if only and found.backups else ""),
        counted(found.restores, "restore"),
        counted(found.migrations, "migration"),
        counted(found.changes, "line", "lines") + " of activity" if found.changes else "",
    ]
    parts = [part for part in parts if part]
    return " and ".join(filter(None, [", ".join(parts[:-1]), *parts[-1:]]))


def counted(count: int, one: str, many: str = "") -> str:
    """Return the count with the singular or plural noun, or "" if the count is zero."""
    if not count:
        return ""
    return f"1 {one}" if count == 1 else f"{count:,} {many or one + 's'}"


def _word(found: Outlook) -> str:
    """Return the text that the user must type to confirm, or "" if no data would be lost."""
    if not found.copies and not found.changes:
        return ""
    only = found.databases[0] if len(found.databases) == 1 else ""
    if only and found.copies and not (found.restores or found.migrations or found.changes):
        return only
    return f"delete {found.jobs + found.changes}"


def _purpose(found: Outlook, for_good: bool) -> str:
    plural = "it" if found.jobs + found.changes == 1 else "them"
    into_trash = found.backups and not is_for_good(for_good)
    return f"move {plural} to the trash" if into_trash and not found.changes else f"delete {plural}"


def _steps(found: Outlook, for_good: bool) -> list[str]:
    if not found.backups:
        return []
    if is_for_good(for_good):
        return [
            "The backups are deleted at once and cannot be taken back. What is stored of many is removed by "
            "a worker within minutes; what a storage refuses is tried until it works."
        ]
    days = "a day" if settings.TRASH_DAYS == 1 else f"{settings.TRASH_DAYS} days"
    return [
        f"The backups wait in the trash for {days}: until then they can be taken back, restored, downloaded.",
        "Then they are deleted for good.",
    ]


def _lost_backups(found: Outlook) -> list[str]:
    if not found.backups:
        return []
    stored = (
        f"{counted(found.copies, 'stored artifact')}, {formats.size(found.bytes)}"
        if found.copies
        else f"nothing is stored of {'it' if found.backups == 1 else 'them'}"
    )
    lines = [f"{counted(found.backups, 'backup')} with history and log: {stored}."]
    if found.last_good:
        lines.append(f"Afterwards there is no good backup of {_listed(found.last_good)}.")
    if found.last_full:
        lines.append(f"No full backup of {_listed(found.last_full)} will remain.")
    return lines


def _lost_lines(found: Outlook) -> list[str]:
    lines = []
    for count, what in ((found.restores, "restore"), (found.migrations, "migration")):
        if count:
            lines.append(f"{counted(count, what)}: only the history, with options, log and warnings.")
    if found.changes:
        lines.append(f"{counted(found.changes, 'line')} of what people did. That it was deleted is recorded.")
    return lines


def _left_out(each: clearing.LeftOut) -> str:
    names = (
        f" ({_listed(each.names)}{' and others' if each.count > len(each.names) else ''})"
        if each.names
        else ""
    )
    return f"{each.count:,} left out: {each.why}{names}."


def _listed(names: list[str]) -> str:
    most = clearing.NAMED
    return ", ".join(names[:most]) + (" and others" if len(names) > most else "")


def _tell(request: HttpRequest, done: Outlook, for_good: bool) -> None:
    if done.backups:
        said = "deleted for good" if is_for_good(for_good) else "moved to the trash"
        messages.success(request, f"{counted(done.backups, 'backup')} {said}.")
        if not is_for_good(for_good):
            way = format_html('<a href="{}?trash=yes">To the trash</a>', reverse(TRASH))
            messages.info(request, way)
    for count, what in ((done.restores, "restore"), (done.migrations, "migration"), (done.changes, "line")):
        if count:
            messages.success(request, f"{counted(count, what)} deleted from the history.")
    for each in done.left_out:
        messages.warning(request, _left_out(each))
