"""Decide which of the source's database-level settings and grants a restored database gets.

The target's own always win, and the source's fill the gaps. The pre-flight check and the restore both call
`merge`, so they report the same differences.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, NamedTuple

from pgbr.postgres.database_settings import (
    PUBLIC,
    Change,
    DatabaseSettings,
    Grants,
    Setting,
    Settings,
    changes,
    from_archive,
    from_manifest,
    grant_changes,
    reset_changes,
    revoke_changes,
    setting_changes,
)
from pgbr.postgres.dump.scope import FULL
from pgbr.postgres.dumpfiles.archive.contents import Contents
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.postgres.restore.newer_versions import BACKSLASH_ADVICE, is_unsupported_setting
from pgbr.util.text import format_names

# A source is often made read-only for its last backup or migration.
READ_ONLY = "default_transaction_read_only"


@dataclass(frozen=True)
class SettingsPlan:
    """The source's database-level state, and how a restore treats it. The default restores nothing.

    - `applies`: false if only a part of a database is added to another. The gaps are then only listed.
    - `known`: whether the dump or its manifest records the source's state.
    - `privileges`: whether grants are restored.
    - `script`: whether the dump is an SQL script whose own ALTER DATABASE and GRANT count as the source's.
    - `unsupported`: the source's settings that were removed from `source`, because the server rejects them.
    """

    source: DatabaseSettings = field(default_factory=lambda: DatabaseSettings.default(""))
    applies: bool = True
    known: bool = False
    privileges: bool = False
    script: bool = False
    unsupported: tuple[Setting, ...] = ()

    def for_server(self, major: int) -> SettingsPlan:
        """Return the plan without the settings that a server of this major version rejects."""
        supported, unsupported = {}, []
        for key, setting in self.source.settings.items():
            if is_unsupported_setting(setting.name, "".join(setting.values), major):
                unsupported.append(setting)
            else:
                supported[key] = setting
        return replace(self, source=replace(self.source, settings=supported), unsupported=tuple(unsupported))


class Difference(NamedTuple):
    """A way in which the result differs from the source, and the statements that would remove it."""

    title: str
    advice: str

    @property
    def text(self) -> str:
        return f"{self.title}. {self.advice}"


def plan_settings(
    contents: Contents,
    database: Mapping[str, Any],
    flags: RestoreFlags,
    *,
    scope: str,
    table_dump: bool,
    shared: bool,
) -> SettingsPlan:
    """Return the plan for one restore.

    `database` is the manifest's section, and is empty for an upload. `table_dump` means that the source was
    dumped with --table, and `shared` that the restore adds to a database that has other objects.
    """
    if flags.tables or table_dump or not flags.restores_definitions:
        return SettingsPlan()
    toc, recorded = contents.toc, from_manifest(database)
    if toc is not None and toc.data_only:
        return SettingsPlan()
    source = (from_archive(toc) if toc is not None else None) or recorded
    privileges = flags.restores_privileges
    if source.has_default_grants and not recorded.has_default_grants:  # It was dumped without privileges.
        source, privileges = replace(source, grants=recorded.grants), False
    # An upload does not record whether it is a whole database.
    applies = not shared or (bool(database) and scope == FULL and not flags.schemas)
    source = replace(source, comment="") if flags.no_comments else source
    return SettingsPlan(source, applies, bool(source.owner), privileges, script=toc is None and applies)


def with_script_effects(
    plan: SettingsPlan, before: DatabaseSettings, after: DatabaseSettings
) -> SettingsPlan:
    """Return the plan with the changes that a script made to its database added to the source's state."""
    made = {key: one for key, one in after.settings.items() if before.settings.get(key) != one}
    source = replace(
        plan.source.owned_by(after.owner),
        settings=plan.source.settings | made,
        comment=after.comment,
        connection_limit=after.connection_limit,
        is_template=after.is_template,
    )
    if after.grants == before.owned_by(after.owner).grants:
        return replace(plan, source=source)
    return replace(plan, source=replace(source, grants=after.grants), privileges=True)


def merge(
    plan: SettingsPlan, own: DatabaseSettings, mode: str, name: str
) -> tuple[DatabaseSettings, list[Difference]]:
    """Return the state that the target `name` should end in, and how that differs from the source's.

    `own` is the target's state before the restore, or the default state in the mode "new".
    """
    source = plan.source.owned_by(own.owner)
    copied: Settings = {}
    for key, setting in source.settings.items():
        role, setting_name = key
        # A source is often made read-only as a whole before a migration. A single role is meant to stay so.
        if setting_name != READ_ONLY or setting.values == ("off",) or (role and role != own.owner):
            copied[key] = setting
    wanted = replace(own, settings=copied | own.settings, comment=own.comment or source.comment)
    if mode == "new":
        wanted = replace(wanted, connection_limit=source.connection_limit, is_template=source.is_template)
    if plan.privileges and mode == "new":
        wanted = replace(wanted, grants=source.grants)
    elif plan.privileges and (mode != "replace" or own.has_default_grants):
        # What the target has revoked from PUBLIC or from its owner stays revoked.
        closed = () if own.has_default_grants else (PUBLIC, own.owner)
        added: Grants = {}
        for (grantee, privilege), grantable in source.grants.items():
            if grantee not in closed:
                added[grantee, privilege] = grantable
        wanted = replace(wanted, grants=added | own.grants)
    passed_on = {key: role for key, role in source.grantors.items() if key not in own.grants}
    wanted = replace(wanted, grantors=own.grantors | passed_on)
    if plan.applies:
        return wanted, [*_setting_differences(plan, wanted, name), *_grant_differences(plan, wanted, name)]
    missing = list(changes(own, replace(wanted, comment=own.comment), name))
    title = f'The source has settings or grants that "{name}" lacks, and only a whole database brings its own'
    return own, [_difference(title, "To add them", missing)] if missing else []


def _setting_differences(plan: SettingsPlan, wanted: DatabaseSettings, name: str) -> Iterator[Difference]:
    source = plan.source
    kept: list[Setting] = []
    omitted: list[Setting] = []
    for setting in source.settings.values():
        if setting.key not in wanted.settings:
            omitted.append(setting)
        elif wanted.settings[setting.key].values != setting.values:
            kept.append(setting)
    extra = [setting for key, setting in wanted.settings.items() if key not in source.settings]
    if kept:
        title = f'The database "{name}" keeps its own value of {_format_labels(kept)}'
        yield _difference(title, "To use the source's instead", setting_changes(kept, name))
    if plan.known and extra:
        title = f'The database "{name}" keeps its own {_format_labels(extra)}, which the source does not set'
        yield _difference(title, "To remove that", reset_changes(extra, name))
    if omitted:
        title = f"The source sets {_format_labels(omitted)}, which is never copied"
        yield _difference(title, "To set it", setting_changes(omitted, name))
    if plan.unsupported:
        labels = _format_labels(plan.unsupported)
        title = f"The source turns off {labels}, but the setting is always on in the target's version"
        yield Difference(title, BACKSLASH_ADVICE)
    if not source.complete:
        yield Difference(
            "Some of the dump's statements about the database itself cannot be read and are not restored",
            "To see them, run pg_restore --create --schema-only --file - on the dump.",
        )


def _grant_differences(plan: SettingsPlan, wanted: DatabaseSettings, name: str) -> Iterator[Difference]:
    source = plan.source.owned_by(wanted.owner)
    if source.has_default_grants:  # This is also the state of a source whose grants are unknown.
        return
    lacking = {key: grantable for key, grantable in source.grants.items() if key not in wanted.grants}
    extra = wanted.grants.keys() - source.grants.keys()
    wider = {(grantee, privilege) for grantee, privilege in extra if grantee == PUBLIC}
    if not plan.privileges:  # They were omitted on purpose, but that must not admit more roles unnoticed.
        lacking, wider = {}, wider & {(PUBLIC, "CONNECT")}
    if lacking:
        title = f'The database "{name}" keeps its own grants, which lack some of the source\'s'
        yield _difference(title, "To add them", grant_changes(lacking, name))
    if wider:
        privileges = format_names(privilege for _, privilege in wider)
        title = f'Every role has {privileges} on the database "{name}", unlike in the source'
        purpose = "Grant that to the roles that need it. To revoke it from the others"
        yield _difference(title, purpose, revoke_changes(wider, name))


def _format_labels(settings: Iterable[Setting]) -> str:
    return format_names(setting.label for setting in settings)


def _difference(title: str, purpose: str, statements: Iterable[Change]) -> Difference:
    return Difference(title, f"{purpose}, run: {' '.join(change.shown for change in statements)}")
