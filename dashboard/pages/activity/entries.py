"""Presentation of activity feed entries, including descriptions of audit events."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime
from typing import Any

from django.urls import reverse
from django.utils import timezone
from django.utils.dateparse import parse_datetime
from django.utils.html import format_html
from django.utils.safestring import SafeString

from dashboard.pages.common import formats
from dashboard.pages.common.local_times import localize_timestamps
from dashboard.pages.restore.selected_tables import job_title
from jobs.access.audit import JOB_KIND_KEY
from jobs.access.roles import owner_label, owner_phrase
from jobs.history.feed.filters import EntryKind
from jobs.history.feed.query import FeedEntry
from jobs.kinds import DRILLS, PREVIEWS, REPAIRS
from jobs.models.team import ACCOUNT_PREFIX
from jobs.runtime.summaries import JobSubject, format_problems
from pgbr.postgres.dump.scope import scope_of

# Maps an action to the verb phrase after the user's name. The object follows it, or replaces "{}".
VERBS = {
    "add": "added",
    "change": "changed",
    "delete": "deleted",
    "enable": "enabled",
    "disable": "disabled",
    "test": "tested",
    "revoke": "revoked",
    "backup": "requested a backup of",
    "restore": "requested a restore into",
    "migrate": "requested a migration into",
    "drill": "requested a drill of",
    "repair": "requested a repair of",
    "preview repair": "requested a repair preview of",
    "row history": "requested a row history from",
    "view history": "viewed",
    "view rows": "viewed the sample rows of",
    "download rows": "downloaded the skipped rows of",
    "recover server": "requested a data directory from",
    "resume incrementals": "resumed the incremental base backups of",
    "dismiss": "dismissed the warning about",
    "dismiss alarm": "dismissed the alarm of a change on",
    "mark routine": "marked a change as routine on",
    "unmark routine": "removed a routine rule of",
    "run": "ran",
    "rerun": "re-ran",
    "cancel": "cancelled",
    "undo": "undid",
    "redo": "redid",
    "drop kept": "dropped the previous database kept by",
    "drop copy": "dropped the copy made by",
    "switch over": "switched over after",
    "pin": "pinned",
    "unpin": "unpinned",
    "see alarm": "acknowledged the anomaly alert for",
    "trash": "moved {} to the trash",
    "take back": "restored {} from the trash",
    "download": "downloaded",
    "upload": "uploaded",
    "keep": "disabled automatic deletion of",
    "copy": "requested a copy of",
    "verify": "requested a checksum verification of",
    "compare": "requested a scan of",
    "adopt": "imported backups from",
    "seal": "enabled encryption for",
    "unseal": "disabled encryption for",
    "forget keys": "removed the private keys of",
    "give up": "abandoned pending deletions in",
    "declare lost": "declared the loss of",
    "undo lost": "reversed the loss of",
    "hand over": "transferred ownership of",
    "apply": "applied",
    "fail to apply": "could not apply",
    "wipe": "deleted all data of",
    "prune": "applied the retention policy of",
    "set password": "set the password of",
    "change password": "changed the password of",
    "sign up": "created {} through single sign-on",
    "link sso": "linked single sign-on to",
    "unlink sso": "unlinked single sign-on from",
    "follow groups": "changed the role of",
    "one-time link": "created a one-time login link for",
    "enable second factor": "turned on two-factor authentication for",
    "disable second factor": "removed the second factor of",
    "replace recovery codes": "replaced the recovery codes of",
    "use recovery code": "used a recovery code of",
    "log out elsewhere": "ended the other sessions of",
    "add member": "added a member to",
    "change member": "changed a member's role in",
    "remove member": "removed a member from",
}
LOCKED_OUT = "lock out"
# Without a user, these actions come from the groups that the identity provider reported.
SSO_ACTIONS = {"follow groups", "add member", "change member", "remove member"}
FIELD_LABELS = {
    "url": "connection URL",
    "sslmode": "TLS mode",
    "ca_certificate": "CA certificate",
    "client_certificate": "client certificate",
    "client_key": "client key",
    "expires_at": "expiry date",
    "max_minutes": "time limit",
    "extend_locks": "extend object locks",
    "max_parts": "maximum parts per upload",
    "max_rate": "rate limit",
    "max_parallel": "concurrency limit",
    "cron_expression": "cron expression",
    "target_only": "only a target",
    "timezone": "time zone",
    "upload_seconds": "upload interval",
    "flags": "options",
    "expires_days": "days until expiry",
    "is_active": "active",
    "is_superuser": "superuser",
    "secret": "secret access key",
    "seal_to": "encryption recipients",
    "storage_key": "file path",
    "left behind": "databases left on servers",
    "only": "deleted only",
    "private_keys_kept": "private keys stored",
}
# Display names for stored object types.
TYPE_LABELS = {"notification target": "notification channel", "lines of activity": "activity entries"}
MODE_PHRASES = {
    "replace": "replaces the database",
    "new": "into a new database",
    "empty": "into an empty database",
    "existing": "into an existing database",
}
# Keys of an event's `detail` that are not listed as plain name and value pairs.
UNLISTED_KEYS = {"changed", "values", JOB_KIND_KEY}


@dataclass(frozen=True)
class FeedRow:
    """One feed entry prepared for display. `viewer` is the username of the user who views it."""

    entry: FeedEntry
    viewer: str

    @property
    def is_job(self) -> bool:
        return self.entry.kind is not EntryKind.CHANGE

    @property
    def icon(self) -> str:
        return {"backup": "↑", "restore": "↓", "migration": "→"}.get(self.entry.kind, "•")

    @property
    def url(self) -> str:
        if self.is_job:
            return self.entry.job_kind.url(self.entry.id)
        return reverse("admin:jobs_activityevent_change", args=[self.entry.id])

    @property
    def title(self) -> str:
        entry, facts = self.entry, self.entry.facts
        if entry.kind is EntryKind.CHANGE:
            action, kind, by = (_text_fact(facts, name) for name in ("action", "type", "by"))
            return describe_event(action, kind, entry.name, by, facts.get("detail"))
        job_kind, target = entry.job_kind, _text_fact(facts, "target")
        if entry.kind is EntryKind.MIGRATION:
            subject = JobSubject(job_kind, target or "a URL", _text_fact(facts, "target_name"), entry.name)
            return f"{job_kind.title} {subject.full_name}"
        has_target = job_kind.writes or job_kind in PREVIEWS
        name = JobSubject(job_kind, entry.name or "a database", target if has_target else None).name
        if facts.get("scheduled") and job_kind in DRILLS:
            return f"Scheduled {job_kind.label} of {name}"
        return job_title(job_kind, facts.get("flags"), name)

    @property
    def state(self) -> SafeString | str:
        status, share = self.entry.status, self.entry.facts.get("share")
        if not status:
            return ""
        if status == "running" and self.entry.facts.get("blocked"):
            return formats.blocked()
        if status == "running" and isinstance(share, int | float):
            return formats.status(status, f"running {share:.0%}")
        if self.entry.facts.get("expired"):
            return formats.status(status, f"{status}, expired")
        if proof := _text_fact(self.entry.facts, "proof"):
            return formats.proof(proof)
        if self.entry.facts.get("unfinished"):
            return formats.unfinished(is_undone=bool(self.entry.facts.get("undone")))
        if self.entry.facts.get("undone"):
            return formats.status(status, f"{status}, undone")
        return formats.status(status, "queued" if status == "pending" else None)

    @property
    def facts(self) -> list[str]:
        """Return short texts to show with an activity feed entry, such as a job's size and duration."""
        if self.is_job:
            return _job_details(self.entry)
        token = _text_fact(self.entry.facts, "token")
        details = event_details(self.entry.facts.get("detail"))[:4]
        return ([f"API token: {token}"] if token else []) + [f"{name}: {value}" for name, value in details]

    @property
    def error(self) -> str:
        return _text_fact(self.entry.facts, "error").split("\n", 1)[0]

    @property
    def wait_reason(self) -> str:
        """Return the reason that a queued job is waiting, which is not displayed as an error."""
        return self.error if self.entry.status == "pending" else ""

    @property
    def owner(self) -> str:
        """Return the name of the feed entry's owner, or "" if that is the viewer or the user who acted."""
        owner = self.entry.owner
        return "" if owner in ("", self.viewer, _text_fact(self.entry.facts, "by")) else owner_label(owner)

    @property
    def day(self) -> str:
        """Return the heading for the entry's date in the viewer's time zone, such as "Today"."""
        day, today = formats.to_local_time(self.entry.at).date(), timezone.localdate()
        if day == today:
            return "Today"
        if (today - day).days == 1:
            return "Yesterday"
        return f"{day:%A, %-d %B}" if day.year == today.year else f"{day:%A, %-d %B %Y}"

    @property
    def marks(self) -> SafeString | str:
        """Return the HTML data attributes that the live update script uses to identify a job."""
        if not self.is_job:
            return ""
        if self.entry.status not in formats.UNFINISHED:
            return format_html('data-job="{}"', self.entry.id)
        words = (self.entry.id, self.entry.kind, self.entry.status)
        return format_html('data-job="{}" data-queue="{}" data-state="{}"', *words)


def _job_details(entry: FeedEntry) -> list[str]:
    facts = entry.facts
    started, ended = _datetime_fact(facts, "started"), _datetime_fact(facts, "ended")
    found = []
    if label := _text_fact(facts, "label"):
        found.append(label)
    if entry.kind is EntryKind.BACKUP:
        found.append(scope_of(facts.get("flags")).description)
    if facts.get("size"):
        found.append(formats.size(facts["size"]))
    if started and ended:
        found.append(formats.format_elapsed(started, ended))
    if facts.get("source"):
        found.append(f"source: {localize_timestamps(str(facts['source']))}")
    mode = _text_fact(facts, "mode")
    if mode and not entry.job_kind.mode:
        found.append(MODE_PHRASES.get(mode, f"mode: {mode}"))
    if facts.get("kept"):
        found.append(_describe_kept(facts, mode, is_repair=entry.job_kind in REPAIRS))
    if warnings := formats.listed(facts.get("warnings")):
        found.append(format_problems(0, len(warnings)))
    return found


def _describe_kept(facts: Mapping[str, Any], mode: str, *, is_repair: bool) -> str:
    """Describe the data that a job keeps for Undo or Redo."""
    if facts.get("undone"):
        state, action = "restored", "Redo"
    else:
        state, action = "previous", "Undo"
    if is_repair:
        state = "changed"
    # A restore into an existing database keeps rows in a schema, whose name is of no use here.
    kept = "rows" if is_repair or mode == "existing" else f"database {facts['kept']}"
    return f"{state} {kept} kept for {action}"


def _text_fact(facts: dict[str, Any], name: str) -> str:
    return str(facts.get(name) or "")


def _datetime_fact(facts: dict[str, Any], name: str) -> datetime | None:
    text = facts.get(name)
    return parse_datetime(text) if isinstance(text, str) else None


def describe_event(action: str, kind: str, name: str, by: str, detail: object = None) -> str:
    """Describe an audit event in one sentence, such as "ada changed the database shop"."""
    if action == LOCKED_OUT:
        return f"Login for {name} was blocked after too many failed attempts"
    if action == "lock out codes":
        return f"Authenticator codes for {name} were blocked after too many incorrect ones"
    verb = VERBS.get(action, f"({action})")
    if isinstance(detail, Mapping) and JOB_KIND_KEY in detail:
        subject = f"the {detail[JOB_KIND_KEY]} of {name}"
        verb = "dropped the saved rows of" if action == "drop kept" else verb
    else:
        subject = name if action == "wipe" else _describe_object(type_label(kind), name)
    phrase = verb.replace("{}", subject) if "{}" in verb else f"{verb} {subject}"
    actor = by or ("Single sign-on" if action in SSO_ACTIONS else "A pgbr command")
    return f"{actor} {phrase}".strip()


def _describe_object(kind: str, name: str) -> str:
    """Return a phrase such as "the database shop". A bulk action stores a plural and a count: "3 backups"."""
    if kind in ("backup", "drill"):  # These are named after their database.
        return f"the {kind} of {name}"
    if kind == "user" and name.startswith(ACCOUNT_PREFIX):
        return owner_phrase(name)
    if not kind.endswith("s"):
        return f"the {kind} {name}"
    if name == "1":
        kind = kind.removesuffix("ies") + "y" if kind.endswith("ies") else kind.removesuffix("s")
    return f"{name} {kind}"


def type_label(object_type: str) -> str:
    return TYPE_LABELS.get(object_type, object_type)


def event_details(detail: object) -> list[tuple[str, str]]:
    """Return an event's details as (label, value) pairs. Accept JSON of any shape."""
    if not isinstance(detail, Mapping):
        return []
    lines: list[tuple[str, str]] = []
    if changed := detail.get("changed"):
        names = changed if isinstance(changed, list) else [changed]
        lines.append(("changed", ", ".join(field_label(str(name)) for name in names)))
    for name, value in detail.items():
        if name in UNLISTED_KEYS or not value:
            continue
        # An encryption event stores its public keys under "to", which other events use for other things.
        if name == "to" and "private_keys_kept" in detail:
            label = "public keys"
        else:
            label = field_label(name)
        lines.append((label, _format_detail(name, value)))
    return lines


def _format_detail(name: str, value: object) -> str:
    if name in ("from", "to") and isinstance(value, str):  # The owners in a transfer.
        return owner_label(value)
    return ", ".join(map(str, value)) if isinstance(value, list) else str(value)


def changed_values(detail: object) -> list[tuple[str, Any, Any]]:
    """Return (label, old, new) for each changed field, with None for values that were not recorded."""
    found = detail if isinstance(detail, Mapping) else {}
    names, values = found.get("changed"), found.get("values")
    kept = values if isinstance(values, Mapping) else {}
    return [(field_label(name), *_old_and_new(kept.get(name))) for name in map(str, formats.listed(names))]


def field_label(name: str) -> str:
    return FIELD_LABELS.get(name, name.replace("_", " "))


def _old_and_new(values: object) -> tuple[Any, Any]:
    if not isinstance(values, list) or len(values) != 2:
        return None, None
    old, new = values
    return _format_value(old), _format_value(new)


def _format_value(value: object) -> object:
    if isinstance(value, bool):
        return "yes" if value else "no"
    return "(empty)" if value in (None, "") else value
