"""Pre-flight checks for the objects that normally need a superuser."""

from __future__ import annotations

from collections.abc import Collection, Iterator

from jobs.runtime.finding import Finding, Forecast, PossibleFailure
from pgbr.postgres.dumpfiles.archive.toc import Toc
from pgbr.postgres.dumpfiles.inventory import Inventory
from pgbr.postgres.introspect.target import TargetFacts
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.postgres.restore.superuser import (
    BLOCKED_ADVICE,
    SKIP_ADVICE,
    Skips,
    blocked_reason,
    list_labels,
    plan_skips,
    split_foreign,
    superuser_entries,
)
from pgbr.util.text import format_names, pluralize


def installed_extensions(facts: TargetFacts, mode: str) -> frozenset[str]:
    """Return the extensions that are already in the database that the restore writes into."""
    return facts.installed if mode in ("empty", "existing") else frozenset()


def skippable_extensions(scope: Toc, names: Collection[str]) -> bool:
    """Return whether the archive's tables can be restored without these extensions."""
    return not plan_skips(scope, _extension_ids(scope, names)).blocked


def check_archive(scope: Toc, facts: TargetFacts, flags: RestoreFlags, mode: str) -> Iterator[Finding]:
    """Name the entries in `scope` that the role probably cannot create, and what happens to them."""
    scope, _ = split_foreign(scope, facts.foreign_objects if mode in ("empty", "existing") else ())
    names = _doubtful_extensions(scope.extensions(), facts, flags, mode)
    ids = _extension_ids(scope, names) | (set() if facts.superuser else set(superuser_entries(scope)))
    if flags.no_subscriptions:
        ids |= {entry.dump_id for entry in scope.entries if entry.kind == "SUBSCRIPTION"}
    yield from _forecast(plan_skips(scope, ids), names, facts, flags)


def check_script(script: Inventory, facts: TargetFacts, flags: RestoreFlags, mode: str) -> Iterator[Finding]:
    """Name the objects that the role probably cannot create, in the part of a script that was read."""
    foreign: frozenset[str] = frozenset()
    if mode == "existing" or (mode == "empty" and facts.empty):
        foreign = facts.foreign_objects
    schemas = [f"schema {name}" for name in script.schemas]
    foreign_schemas = [label for label in schemas if label in foreign]
    yield from check_foreign(foreign_schemas, facts, flags)
    names = _doubtful_extensions(script.extensions, facts, flags, mode)
    labels = [f"extension {name}" for name in sorted(names)]
    omitted = _omitted_kinds(flags)
    for label in script.superuser_objects:
        kind_words = label.split()[:-1]
        if omitted.isdisjoint(kind_words) and label not in foreign:
            labels.append(label)
    yield from _forecast(Skips(frozenset(), labels, [], []), names, facts, flags)


def _omitted_kinds(flags: RestoreFlags) -> set[str]:
    """Return the kinds of a script's objects that the options exclude, and that need no warning."""
    omitted: set[str] = set()
    if flags.no_publications:
        omitted.add("publication")
    if flags.no_subscriptions and not flags.skip_superuser_objects:
        omitted.add("subscription")
    return omitted


def check_foreign(labels: Collection[str], facts: TargetFacts, flags: RestoreFlags) -> Iterator[Finding]:
    """Report the dump's objects that are among the target's `foreign_objects`."""
    if not labels:
        return
    title = (
        f'The database "{facts.name}" already has {pluralize(len(labels), "object")} of the dump that the '
        f'role "{facts.user}" cannot change: {list_labels(labels)}'
    )
    if flags.skip_superuser_objects:
        yield Finding("ok", title, "They are left as they are.")
    else:
        yield Finding(
            "warn" if flags.accept_errors else "stop",
            title,
            "A managed service puts such objects into every database.",
            "To leave them as they are, use `--preset managed`.",
        )


def _doubtful_extensions(
    needed: Collection[str], facts: TargetFacts, flags: RestoreFlags, mode: str
) -> set[str]:
    names = set(needed) - installed_extensions(facts, mode)
    lacking = names - facts.extensions if flags.skip_superuser_objects else set()
    return (names & facts.superuser_extensions) | lacking


def _extension_ids(scope: Toc, names: Collection[str]) -> set[int]:
    return {entry.dump_id for entry in scope.entries if entry.kind == "EXTENSION" and entry.name in names}


def _forecast(
    skips: Skips, extensions: Collection[str], facts: TargetFacts, flags: RestoreFlags
) -> Iterator[Finding]:
    """Yield a warning, never a blocker: a managed service may allow its role any of these objects."""
    if not skips.refused:
        return
    objects = f"{pluralize(len(skips.refused), 'object')}: {list_labels(skips.refused)}"
    if flags.skip_superuser_objects and not skips.blocked:
        also = f" These depend on them: {list_labels(skips.dependents)}." if skips.dependents else ""
        yield Forecast(
            "warn",
            f"The restore will probably skip {objects}",
            f'They need a PostgreSQL superuser, or the server lacks them.{also} The job tries what the role "'
            f'{facts.user}" can create, and lists what it skipped.',
        )
        return
    title = f"Only a PostgreSQL superuser can create {objects}"
    if len(extensions) == len(skips.refused):
        title = (
            f"Only a PostgreSQL superuser can install {pluralize(len(extensions), 'extension')}: "
            f"{format_names(extensions)}"
        )
    outcome = "their statements fail" if flags.accept_errors else "the restore fails"
    detail = f'Unless the provider allows the role "{facts.user}" to create them, {outcome}.'
    if skips.blocked:
        yield PossibleFailure("warn", title, f"{detail} {blocked_reason(skips)}", BLOCKED_ADVICE)
    else:
        yield PossibleFailure("warn", title, detail, SKIP_ADVICE)
