"""Give a restored database its settings and grants, and report those that the server refuses."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import ExitStack, suppress
from dataclasses import replace

import psycopg
from psycopg import sql

from jobs.runtime.errors import first_line
from jobs.runtime.interface import JobFailed
from jobs.runtime.steps_left import StepLeft
from jobs.target.lock import TargetLock
from jobs.target.settings_plan import SettingsPlan, merge, with_script_effects
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.client.mask import mask_secrets
from pgbr.postgres.database_settings import (
    LIBRARY_LISTS,
    Change,
    DatabaseSettings,
    changes,
    from_script,
    printable,
    read_settings,
)
from pgbr.postgres.dumpfiles.script.settings import ScriptSetting
from pgbr.util.text import quote_identifier


def state_before_script(lock: TargetLock, plan: SettingsPlan, restored: str) -> DatabaseSettings | None:
    """Return the state of the database `restored` if the dump is a script, which may change it."""
    return _read(lock, restored) if plan.script else None


def apply_settings(
    lock: TargetLock,
    plan: SettingsPlan,
    mode: str,
    restored: str,
    before: DatabaseSettings | None = None,
    *,
    private: bool = False,
    retried: Sequence[ScriptSetting] = (),
) -> list[str]:
    """Merge the source's settings and grants with the target's in the database `restored`. Return warnings.

    `restored` is the target, or the temporary database that will take its name. `before` is the result of
    `state_before_script`. A `private` database gets no grants yet, and a refusal raises `JobFailed`.
    `retried` has the settings that the script could not make. They are treated like an archive's.
    """
    actual = _read(lock, restored)
    scripted = replace(actual, settings=actual.settings | from_script(retried))
    plan = with_script_effects(plan, before, scripted) if before else plan
    if mode == "new":
        own = DatabaseSettings.default(actual.owner)
    elif restored == lock.name:
        own = (before or scripted).owned_by(actual.owner)
    else:
        own = _read(lock, lock.name).owned_by(actual.owner)
    wanted, differences = merge(plan, own, mode, lock.name)
    if private:
        wanted = replace(wanted, grants=actual.grants, grantors=actual.grantors)
    warnings = [difference.text for difference in differences]
    statements = list(changes(actual, wanted, restored))
    refused: dict[str, list[str]] = {}
    with ExitStack() as stack:
        session = lock.any_session
        if any(map(_needs_own_session, statements)):
            session = stack.enter_context(lock.open_session(restored))
            session.execute("SET default_transaction_read_only = off")
        for change, final in zip(statements, changes(actual, wanted, lock.name), strict=True):
            if change.grantor and not _try_change(session, _as_grantor(change)):
                continue  # Otherwise the owner becomes the grantor.
            if reason := _try_change(session, change):
                if private:
                    raise JobFailed(
                        f"The target would lose a setting, because the role cannot run: {final.shown} The "
                        f"server replied: {reason.rstrip('.')}. Allow that, or connect as a superuser."
                    )
                refused.setdefault(reason.replace(restored, lock.name), []).append(final.shown)
    return warnings + [
        StepLeft(
            f"A database setting or grant could not be restored: {reason.rstrip('.')}. Fix the cause or "
            f"connect as a superuser, and run: {' '.join(texts)}"
        )
        for reason, texts in refused.items()
    ]


def _read(lock: TargetLock, name: str) -> DatabaseSettings:
    found = read_settings(lock.any_session, name)
    if found is None:
        kind = "database" if name == lock.name else "temporary database"
        again = " Restore again with `--mode new`." if name == lock.name else ""
        raise JobFailed(f'The {kind} "{name}" was dropped or renamed while the job was running.{again}')
    return found


def _as_grantor(change: Change) -> Change:
    """The two statements are one transaction, so the session keeps its role."""
    return change._replace(sql=f"SET LOCAL ROLE {quote_identifier(printable(change.grantor))}; {change.sql}")


def _needs_own_session(change: Change) -> bool:
    """Text is stored in the encoding of the session's database, and a library stays loaded."""
    return not (change.sql + change.grantor).isascii() or "\\x" in change.sql or bool(_libraries(change))


def _libraries(change: Change) -> list[str]:
    """Return the libraries that a change makes new sessions load, as LOAD names them."""
    if change.setting is None or (name := change.setting.key[1]) not in LIBRARY_LISTS:
        return []
    folder = "$libdir/plugins/" if name.startswith("local") else ""
    return [value if "/" in value else folder + value for value in change.setting.values if value]


def _try_change(session: Session, change: Change) -> str:
    """Run a statement. Return the server's reason if it is refused, otherwise ""."""
    notices: list[str] = []

    def record(notice: psycopg.errors.Diagnostic) -> None:
        # A role without the grant option gets only a warning: privilege_not_revoked or privilege_not_granted.
        if notice.sqlstate in ("01006", "01007"):
            notices.append(notice.message_primary or "")

    session.add_notice_handler(record)
    try:
        # The server accepts a library that it lacks, and then refuses every connection.
        for library in _libraries(change):
            with suppress(psycopg.errors.InsufficientPrivilege):
                session.execute(sql.SQL("LOAD {}").format(library))
        session.execute(change.sql.encode(), prepare=False)
    except psycopg.Error as error:
        if session.closed or isinstance(error, psycopg.errors.QueryCanceled):
            raise
        reason = first_line(error)
        if change.setting and change.setting.may_be_secret:
            reason = mask_secrets(reason, change.setting.values)
        return reason
    finally:
        session.remove_notice_handler(record)
    return notices[0] if notices else ""
