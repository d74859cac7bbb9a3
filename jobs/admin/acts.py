"""Human-readable descriptions of audit events."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

# Maps an action to the verb phrase between the user's name and the object.
VERBS = {
    "add": "added",
    "change": "changed",
    "delete": "deleted",
    "enable": "switched on",
    "disable": "switched off",
    "test": "tested",
    "backup": "asked for a backup of",
    "restore": "asked for a restore into",
    "migrate": "asked for a migration into",
    "drill": "asked for a drill of",
    "run": "ran",
    "rerun": "re-ran",
    "cancel": "cancelled",
    "undo": "undid",
    "redo": "redid",
    "drop kept": "dropped what was kept by",
    "pin": "pinned",
    "unpin": "unpinned",
    "see alarm": "saw the alarm of",
    "trash": "moved to the trash",
    "take back": "took back from the trash",
    "download": "downloaded",
    "upload": "sent",
    "keep": "kept",
    "copy": "asked for a copy of",
    "verify": "asked to verify",
    "compare": "asked to compare",
    "adopt": "adopted backups from",
    "seal": "sealed what goes to",
    "unseal": "stopped sealing what goes to",
    "forget keys": "removed the private keys of",
    "give up": "gave up on deletions in",
    "hand over": "handed over",
    "wipe": "wiped all data of",
    "prune": "applied the retention of",
    "set password": "set the password of",
    "change password": "changed the password of",
    "one-time link": "made a one-time link for",
    "log out elsewhere": "ended the other sessions of",
}
LOCKED_OUT = "lock out"
FIELDS = {
    "url": "connection URL",
    "sslmode": "TLS mode",
    "ca_certificate": "CA certificate",
    "client_certificate": "client certificate",
    "client_key": "client key",
    "max_minutes": "time limit",
    "max_rate": "rate limit",
    "max_parallel": "dumps at once",
    "cron_expression": "times",
    "timezone": "time zone",
    "flags": "options",
    "is_active": "active",
    "is_superuser": "superuser",
    "secret": "secret access key",
}
# Keys of an event's `detail` that are not listed as plain name and value pairs.
TOLD = {"changed", "values"}


def sentence(action: str, kind: str, name: str, by: str) -> str:
    """Describe an audit event in one sentence, such as "ada changed the database shop"."""
    if action == LOCKED_OUT:
        return f"Logins as {name} were locked after too many wrong passwords"
    verb = VERBS.get(action, f"({action})")
    article = "" if kind.endswith("s") or action == "wipe" else "the "
    kind = "" if action == "wipe" else f"{kind} "
    return f"{by or 'A command'} {verb} {article}{kind}{name}".strip()


def details(detail: object) -> list[tuple[str, str]]:
    """Return an event's details as (label, value) pairs. Accept JSON of any shape."""
    found = detail if isinstance(detail, Mapping) else {}
    lines = [(field_name(name), str(value)) for name, value in found.items() if name not in TOLD and value]
    changed = found.get("changed")
    return ([("changed", in_brief(changed))] if changed else []) + lines


def in_brief(changed: object) -> str:
    names = changed if isinstance(changed, list) else [changed]
    return ", ".join(field_name(str(name)) for name in names)


def changed_values(detail: object) -> list[tuple[str, Any, Any]]:
    """Return (label, old, new) for each changed field, with None for values that were not recorded."""
    found = detail if isinstance(detail, Mapping) else {}
    names, values = found.get("changed"), found.get("values")
    kept = values if isinstance(values, Mapping) else {}
    listed = [str(name) for name in names] if isinstance(names, list) else []
    return [(field_name(name), *_pair(kept.get(name))) for name in listed]


def field_name(name: str) -> str:
    return FIELDS.get(name, name.replace("_", " "))


def _pair(values: object) -> tuple[Any, Any]:
    if not isinstance(values, list) or len(values) != 2:
        return None, None
    return _shown(values[0]), _shown(values[1])


def _shown(value: object) -> object:
    if isinstance(value, bool):
        return "yes" if value else "no"
    return "nothing" if value in (None, "") else value
