"""The ways in which a drill fails, and which of them are the backup's fault."""

from __future__ import annotations

import re
from collections.abc import Iterable

from jobs.pgtools.errors import DamagedArchive, ToolFailed, UnknownContent
from jobs.pgtools.restore_hints import advised
from jobs.pgtools.script.errors import ScriptError, ScriptFailed
from jobs.processors.at_target.writing import Incomplete
from jobs.processors.base import JobFailed
from jobs.processors.drill.refusals import BAD_ROWS
from jobs.processors.stored import Changed


class Unproven(JobFailed):
    """The drill could not be completed, which says nothing about the backup."""


class Disproven(JobFailed):
    """The restored database differs from what was dumped."""


DAMAGE = (Disproven, Changed, DamagedArchive, UnknownContent, ScriptError, Incomplete)
# Server and connection failures that do not depend on the backup (SQLSTATE classes 08, 53 and 57). They are
# matched by text, because pg_restore does not report SQLSTATE codes.
MISHAP = re.compile(
    r"terminating connection|server closed the connection|connection (?:to (?:the )?server|was lost)|"
    r"could not (?:send|receive) data|SSL (?:SYSCALL )?error|SSL connection has been closed|"
    r"canceling statement|No space left on device|could not extend file|out of (?:shared )?memory"
)


def require_no_mishap(errors: Iterable[str]) -> None:
    """Raise `Unproven` if any statement failed because of a server or connection failure."""
    for error in errors:
        if MISHAP.search(error) and not BAD_ROWS.search(error):
            raise Unproven(advised(f"The drill was disturbed, which says nothing about the backup: {error}"))


def is_its_fault(error: BaseException | None) -> bool:
    """Return whether the backup caused the error.

    It did not if a storage or server was unreachable, a disk was full or a tool was killed.
    """
    causes = []
    while error is not None:
        causes.append(error)
        error = error.__cause__
    return not any(isinstance(each, Unproven) for each in causes) and any(map(_is_damage, causes))


def _is_damage(error: BaseException) -> bool:
    if isinstance(error, ToolFailed):
        return not (error.ended_from_outside or MISHAP.search(error.log))
    if isinstance(error, ScriptFailed):
        return not MISHAP.search(error.reason)
    return isinstance(error, DAMAGE)
