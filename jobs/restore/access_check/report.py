"""Turn a comparison of access into a job's warnings."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator, Set
from functools import partial

from jobs.restore.access_check.compare import Change, Comparison
from jobs.restore.access_check.model import (
    ALL_ROWS,
    OWNERSHIP,
    PRIVILEGES,
    SOME_ROWS,
    DatabaseAccess,
    Name,
    quote_role,
)
from jobs.restore.access_check.statements import Statements
from jobs.runtime.summaries import ACCESS_PREFIX, BEFORE_SCRIPT
from pgbr.logs import escape_controls
from pgbr.postgres.dumpfiles.script.default_privileges import DefaultPrivilege
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.util.text import format_names, join_names, pluralize

MAX_OBJECTS_SHOWN = 5
MAX_SCRIPT_CHARS = 1_000_000
NO_ROWS = "no rows of {}, because no policy applies"
HIDDEN_ROWS = "rows of {} that row security should hide"
CHANGE_TABLES = "change the owners or the policies of these tables."
CHANGE_ROUTINES = "use ALTER ROUTINE ... OWNER TO."
KEEP_IN_REFRESH = "To keep them, end the refresh SQL with these lines. If they are gone already, also"


def access_warnings(found: Comparison, flags: RestoreFlags, database: str, user: str) -> Iterator[str]:
    """Yield at most one warning for each kind of difference. The losses that `flags` ask for are one kind."""
    statements = partial(Statements, found, database, user)
    requested, losses = [], []
    for loss in found.losses:
        if is_requested(loss, flags):
            requested.append(loss)
        else:
            losses.append(loss)
    if losses:
        lines = [f'{format_names(logins_in(losses))} lost access in "{database}".']
        missing = logins_in(losses) - found.roles.logins
        if missing:
            names = join_names(sorted(missing), len(missing))
            lines.append(f"- {names}: no such login on this server. The statements below set no password.")
        lines += [f"- {phrase}." for phrase in describe_changes(losses, NO_ROWS, missing)]
        yield _warning(lines, "To give it back,", statements().give_back(losses), CHANGE_TABLES)
    if requested:
        yield escape_controls(
            f'{ACCESS_PREFIX}{format_names(logins_in(requested))} lost access in "{database}", because '
            "the job's options leave out owners, privileges or policies."
        )
    if found.gains:
        lines = [f'{format_names(logins_in(found.gains))} gained access in "{database}".']
        lines += [f"- {phrase}." for phrase in describe_changes(found.gains, HIDDEN_ROWS)]
        yield _warning(lines, "To take it away,", statements().take_away(found.gains), CHANGE_TABLES)
    yield from _definer_warnings(found, losses, statements)
    yield from _row_security_warnings(found, flags, database, user)
    if not found.is_refresh:  # A refresh copies the target's.
        yield from _default_warnings(found.lost_defaults(), found.gained_defaults(), database)


def _definer_warnings(
    found: Comparison, losses: list[Change], statements: Callable[[], Statements]
) -> Iterator[str]:
    reowned = found.reowned_definers()
    if reowned:
        script = []
        for name in reowned:
            owner = quote_role(found.before.objects[name].owner)
            script.append(f"ALTER ROUTINE {name.quoted} OWNER TO {owner};")
        yield _warning(_describe_definers(found, reowned, found.before), "To change that,", script, "")
    if definers := [name for name in found.misowned_definers() if name not in reowned]:
        others = set(definers).difference(*(loss.names for loss in losses if loss.right == OWNERSHIP))
        script = statements().restore_definers(others)
        otherwise = CHANGE_ROUTINES if others else "run the statements of the earlier warning."
        lines = _describe_definers(found, definers, found.source)
        yield _warning(lines, "To change that,", script, otherwise)


def _row_security_warnings(found: Comparison, flags: RestoreFlags, database: str, user: str) -> Iterator[str]:
    if not flags.no_policies and (policies := found.replaced_policies()):
        line = (
            f'these policies of "{database}" are gone or now have the source\'s conditions, so their tables '
            f"may show other rows: {format_names(map(str, policies))}."
        )
        purpose = KEEP_IN_REFRESH if found.is_refresh else "To bring them back,"
        yield _warning([line], purpose, Statements(found, database, user).restore_policies(policies), "")
    options = found.lost_view_options()
    if options:
        line = f"these views lose a security option: {format_names({str(view) for view, _ in options})}."
        script = [f"ALTER VIEW {view.quoted} SET ({option} = true);" for view, option in options]
        yield _warning([line], "To set it again,", script, "")
    if policies := found.returning_policies():
        line = f'these policies are new in "{database}": {format_names(map(str, policies))}.'
        script = [f"DROP POLICY IF EXISTS {policy.quoted};" for policy in policies]
        yield _warning([line], "To remove them,", script, "")


def _default_warnings(
    lost: list[DefaultPrivilege], gained: list[DefaultPrivilege], database: str
) -> Iterator[str]:
    if not lost and not gained:
        return
    lines = [f'the default privileges for new objects in "{database}" have changed.']
    lines += [f"- Before: {describe_default(default)}." for default in lost]
    lines += [f"- Now: {describe_default(default)}." for default in gained]
    # Removals come first, because an old and a new entry may share privileges.
    script = [f"{default.statement(enable=False).decode()};" for default in gained]
    script += [f"{default.statement(enable=True).decode()};" for default in lost]
    yield _warning(lines, "To set the previous ones again,", script, "")


def describe_default(default: DefaultPrivilege, verb: str = "") -> str:
    verb = verb or ("gets" if default.added else "does not get")
    privileges = ", ".join(default.privileges) + (" with grant option" if default.grantable else "")
    objects = f"the {default.objects.lower()} that {default.creator} creates"
    if default.schema:
        objects += f" in {default.schema}"
    return f"{default.grantee or 'PUBLIC'} {verb} {privileges} on {objects}"


def is_requested(loss: Change, flags: RestoreFlags) -> bool:
    if loss.role == loss.expected.owner:
        return not flags.wants_owners
    if loss.right == SOME_ROWS:
        return flags.no_policies
    return not flags.restores_privileges


def logins_in(changes: list[Change]) -> set[str]:
    return set().union(*(change.logins for change in changes))


def describe_changes(changes: list[Change], about_rows: str, skipped: Set[str] = frozenset()) -> list[str]:
    """Return one phrase for each set of logins with the same changes."""
    by_login = defaultdict(list)
    for change in changes:
        for login in change.logins - skipped:
            by_login[login].append(change)
    by_text = defaultdict(list)
    for login, own in sorted(by_login.items()):
        by_text["; ".join(_phrases(own, about_rows))].append(login)
    return [f"{join_names(logins, len(logins))}: {text}" for text, logins in by_text.items()]


def _describe_definers(found: Comparison, names: list[Name], expected: DatabaseAccess) -> list[str]:
    by_owners = defaultdict(set)
    for name in names:
        by_owners[found.after.objects[name].owner, expected.objects[name].owner].add(name)
    lines = ["these SECURITY DEFINER routines have another owner, and use that role's privileges."]
    for (owner, former), own in sorted(by_owners.items()):
        lines.append(f'- Now run as "{owner}" instead of "{former}": {_objects("ROUTINE", own)}.')
    return lines


def _phrases(changes: list[Change], about_rows: str) -> Iterator[str]:
    """Yield phrases such as "INSERT and UPDATE on 2 tables (public.a and public.b)"."""
    owned: dict[str, set[Name]] = defaultdict(set)
    granted: dict[str, set[Name]] = defaultdict(set)
    privileges: dict[str, set[str]] = defaultdict(set)
    secured: set[Name] = set()
    for change in changes:
        if change.right == OWNERSHIP:
            owned[change.actual.kind].update(change.names)
        elif change.right in (SOME_ROWS, ALL_ROWS):
            secured.update(change.names)
        else:
            granted[change.actual.kind].update(change.names)
            privileges[change.actual.kind].add(change.right.name)
    for kind, possible in PRIVILEGES.items():
        rights = join_names([name for name in possible if name in privileges[kind]])
        if owned[kind] and owned[kind] == granted[kind]:
            yield f"ownership of {_objects(kind, owned[kind])}, with {rights}"
            continue
        if owned[kind]:
            yield f"ownership of {_objects(kind, owned[kind])}"
        if granted[kind]:
            yield f"{rights} on {_objects(kind, granted[kind])}"
    if secured:
        yield about_rows.format(_objects("TABLE", secured))


def _objects(kind: str, names: set[Name]) -> str:
    if kind == "DATABASE":
        return "the database"
    labels = sorted(map(str, names))
    return f"{pluralize(len(names), kind.lower())} ({join_names(labels, MAX_OBJECTS_SHOWN)})"


def _warning(lines: list[str], purpose: str, script: list[str], otherwise: str) -> str:
    """Join a finding and its advice, which is `script` if that has any statements."""
    advice = f"{purpose} {BEFORE_SCRIPT if script else otherwise}"
    return ACCESS_PREFIX + "\n".join([*map(escape_controls, lines), advice, *_within_limit(script)])


def _within_limit(script: list[str]) -> Iterator[str]:
    size = 0
    for number, statement in enumerate(script):
        size += len(statement)
        if size > MAX_SCRIPT_CHARS:
            yield f"-- This script is too long, and lacks its last {pluralize(len(script) - number, 'line')}."
            return
        yield statement
