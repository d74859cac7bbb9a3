"""Commit the single transaction of a restore from SQL."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack

from jobs.restore.plan import RestorePlan
from jobs.target.commit import committing_at_target
from jobs.target.lock import TargetLock
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.dumpfiles.script.result import ScriptResult


def run_and_commit(
    run: Callable[[Callable[[], None]], ScriptResult],
    session: Session,
    lock: TargetLock,
    plan: RestorePlan,
    checks: Callable[[], None],
) -> ScriptResult:
    """Run a script, and find out whether its single transaction committed if the reply is lost.

    `run` calls its argument right before the COMMIT.
    """
    doubt = "The target is unchanged." if plan.via_swap else "Check the target before you restore again."
    result = ScriptResult(notices=["The server's notices were lost with the reply to COMMIT."])
    with ExitStack() as commit:

        def before_commit() -> None:
            checks()
            if plan.single_transaction:
                session.pgconn.exec_(b"SET client_encoding = UTF8")  # Python may lack the script's.
                commit.enter_context(committing_at_target(lock, session, doubt))

        result = run(before_commit)
    return result  # noqa: RET504  # `commit` suppresses the error of a lost reply.
