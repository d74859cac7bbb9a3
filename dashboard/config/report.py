"""The outcome of applying a configuration file, as text and as JSON. It contains no secrets."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator, Mapping
from dataclasses import asdict, dataclass, field
from typing import Any

from dashboard.config.document import format_key
from dashboard.config.retention import ExpiringCopy
from dashboard.config.toml_text import format_value
from jobs.access.roles import owner_phrase
from pgbr.util.text import format_utc

SECRET = "(secret)"  # noqa: S105
MAX_VALUE_CHARS = 200
# For each action: its sign in the diff, and its word in the summaries of a dry run and of a real one.
ACTIONS = {
    "add": ("+", "to add", "added"),
    "change": ("~", "to change", "changed"),
    "adopt": ("=", "to adopt", "adopted"),
    "delete": ("-", "to delete", "deleted"),
}


@dataclass(frozen=True)
class Difference:
    """A setting's old and new value. None means unset, and SECRET stands for any secret."""

    key: str
    old: Any
    new: Any


@dataclass(frozen=True)
class Change:
    """A change to one object. `adopted` means that it existed, but the file did not manage it."""

    action: str
    section: str
    name: str
    adopted: bool = False
    settings: list[Difference] = field(default_factory=list)


@dataclass(frozen=True)
class KeptObject:
    """An object that the file used to manage and no longer lists, but that was not deleted."""

    section: str
    name: str
    reason: str


@dataclass
class ApplyReport:
    file: str
    user: str
    dry_run: bool
    changes: list[Change] = field(default_factory=list)
    kept: list[KeptObject] = field(default_factory=list)
    expiring: list[ExpiringCopy] = field(default_factory=list)
    pending_deletions: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)

    def as_dict(self) -> dict[str, Any]:
        found: dict[str, Any] = asdict(self) | {"changed": bool(self.changes), "errors": []}
        for copy in found["expiring"]:
            copy.update(
                {name: copy[name] and copy[name].isoformat() for name in ("taken_at", "delete_after")}
            )
        return found

    def lines(self) -> Iterator[str]:
        """Yield the diff and its summary. The caller must escape control characters."""
        for change in self.changes:
            note = f" (now managed by {self.file})" if change.adopted else ""
            yield f"{ACTIONS[change.action][0]} {format_key((change.section, change.name))}{note}"
            for setting in change.settings:
                yield f"    {setting.key}{_format_difference(setting, is_new=change.action == 'add')}"
        for kept in self.kept:
            yield f"! {format_key((kept.section, kept.name))} is no longer in the file. {kept.reason}"
        if self.expiring:
            yield f"The changed retention rules {'would' if self.dry_run else 'will'} delete these backups:"
        for copy in self.expiring:
            soon = "within minutes, or once it is no longer locked or in use"
            when = f"after {format_utc(copy.delete_after)}" if copy.delete_after else soon
            backup = f"{copy.backup} of {format_utc(copy.taken_at)} ({copy.schedule})"
            yield f"    {backup} from {copy.storage}, {when}"
        for deletion in self.pending_deletions:
            yield f"! {deletion}"
        yield self._summary()

    def _summary(self) -> str:
        owner = owner_phrase(self.user)
        if not self.changes:
            return f"No changes: the settings of {owner} match {self.file}."
        counts = Counter(change.action for change in self.changes)
        words = {action: each[1 if self.dry_run else 2] for action, each in ACTIONS.items()}
        listed = ", ".join(f"{counts[action]} {word}" for action, word in words.items() if counts[action])
        if self.dry_run:
            return f"Dry run for {owner}: {listed}. Nothing was changed."
        return f"Applied {self.file} for {owner}: {listed}."


def find_differences(
    old: Mapping[str, Any], new: Mapping[str, Any], secrets: Collection[str] = (), prefix: str = ""
) -> list[Difference]:
    """Compare an object's settings. Those in nested tables get dotted keys."""
    found = []
    for name in [*new, *(name for name in old if name not in new)]:
        before, after = old.get(name), new.get(name)
        if before == after:
            continue
        if name in secrets:
            found.append(Difference(name, SECRET if before else None, SECRET if after else None))
        elif isinstance(before or {}, dict) and isinstance(after or {}, dict) and (before or after):
            found += find_differences(before or {}, after or {}, prefix=f"{prefix}{name}.")
        else:
            found.append(Difference(prefix + name, before, after))
    return found


def _format_difference(setting: Difference, *, is_new: bool) -> str:
    if is_new:
        return f" = {_format(setting.new)}"
    if setting.old == setting.new == SECRET:
        return ": (secret changed)"
    return f": {_format(setting.old)} -> {_format(setting.new)}"


def _format(value: Any) -> str:
    if value is None or value == SECRET:
        return value or "(not set)"
    text = format_value(value)
    return text if len(text) <= MAX_VALUE_CHARS else f"{text[:MAX_VALUE_CHARS]}…"
