"""Pre-flight checks of the settings and grants that the restored database gets."""

from __future__ import annotations

from collections.abc import Iterator

from jobs.runtime.finding import Finding, Forecast
from jobs.target.settings_plan import SettingsPlan, merge
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.database_settings import Change, DatabaseSettings, changes, printable, read_settings
from pgbr.postgres.introspect.target import TargetFacts
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.util.text import format_names, quote_identifier

PARAMETER_PRIVILEGES_SINCE = 15
# A custom setting counts as a superuser's, because the server cannot know its context. pg_settings omits
# "role".
RESTRICTED = """
SELECT wanted FROM pg_catalog.unnest(%s::text[]) AS wanted WHERE wanted <> 'role' AND NOT EXISTS (
    SELECT FROM pg_catalog.pg_settings s WHERE pg_catalog.lower(s.name) = wanted AND s.context = 'user')
"""
NOT_GRANTED = " AND NOT pg_catalog.has_parameter_privilege(wanted, 'SET')"


def check_settings(
    session: Session,
    plan: SettingsPlan,
    facts: TargetFacts,
    flags: RestoreFlags,
    mode: str,
    *,
    via_swap: bool,
) -> Iterator[Finding]:
    """List how the result will differ from the source, and the statements that the role may not run.

    The restore reports both again from what it finds then, so these findings are forecasts.
    """
    source, name = plan.source, facts.name
    if mode == "new":
        own = DatabaseSettings.default(source.owner or facts.user)
    elif (found := read_settings(session, name)) is not None:
        own = found
    else:
        return
    wanted, differences = merge(plan, own, mode, name)
    for difference in differences:
        yield Forecast("warn", difference.title, remedy=difference.advice)
    # A temporary database must be given the target's own settings too.
    initial = DatabaseSettings.default(own.owner) if via_swap else own
    statements = list(changes(initial, wanted, name))
    yield from _check_statements(session, statements, facts, flags, owns=via_swap or facts.owns)
    if plan.applies and flags.restores_owners and source.owner not in ("", own.owner):
        yield Finding(
            "ok",
            f'The database "{name}" keeps its owner "{printable(own.owner)}"',
            f'Its owner in the source is "{source.owner}". To change it, run: ALTER DATABASE '
            f"{quote_identifier(name)} OWNER TO {quote_identifier(source.owner)};",
        )


def _check_statements(
    session: Session, statements: list[Change], facts: TargetFacts, flags: RestoreFlags, *, owns: bool
) -> Iterator[Finding]:
    """Warn about the statements that are for a missing role, or that the connecting role may not run."""
    missing: set[str] = set()
    # Roles that the restore is asked to create are covered by the check of the roles.
    if flags.missing_roles != "create":
        missing = {one.role for one in statements if one.role} - facts.roles
    for_missing: list[Change] = []
    others: list[Change] = []
    for statement in statements:
        if statement.role in missing:
            for_missing.append(statement)
        else:
            others.append(statement)
    if missing:
        yield Forecast(
            "warn",
            "The database's settings and grants for missing roles cannot be restored: "
            f"{format_names(map(printable, missing))}",
            remedy="Create these roles first, or create them afterwards and run: "
            f"{' '.join(one.shown for one in for_missing)}",
        )
    denied = _denied(session, others, facts, owns=owns)
    if denied:
        yield Forecast(
            "warn",
            f'The role "{facts.user}" may lack the privileges for some of the database\'s settings or grants',
            remedy="Connect as a superuser, or have one run this after the restore: "
            f"{' '.join(one.shown for one in denied)}",
        )


def _denied(session: Session, statements: list[Change], facts: TargetFacts, *, owns: bool) -> list[Change]:
    """Return the statements that the connecting role is not known to be allowed to run."""
    if facts.superuser:
        return []
    names: set[str] = set()
    for statement in statements:
        if statement.setting:
            _, setting_name = statement.setting.key
            names.add(printable(setting_name))
    restricted = set()
    if names:
        query = RESTRICTED + NOT_GRANTED if facts.major >= PARAMETER_PRIVILEGES_SINCE else RESTRICTED
        restricted = {name for (name,) in session.execute(query, [sorted(names)]).fetchall()}

    def is_allowed(change: Change) -> bool:
        if change.setting is None:
            return owns
        _, name = change.setting.key
        if name in restricted:
            return False
        if not change.role:
            return owns
        return change.role == facts.user or facts.may_create_roles

    return [change for change in statements if not is_allowed(change)]
