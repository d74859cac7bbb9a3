"""Troubles of a drill, and which of them the backup is to blame for."""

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
    """The drill could not be done, which says nothing about the backup."""


class Disproven(JobFailed):
    """The backup restores into something else than what was dumped."""


DAMAGE = (Disproven, Changed, DamagedArchive, UnknownContent, ScriptError, Incomplete)
# What befalls a server or the way to it, whatever is being restored: SQLSTATE classes 08, 53 and 57. By their
# words, for pg_restore tells no SQLSTATE.
MISHAP = re.compile(
    r"terminating connection|server closed the connection|connection (?:to (?:the )?server|was lost)|"
    r"could not (?:send|receive) data|SSL (?:SYSCALL )?error|SSL connection has been closed|"
    r"canceling statement|No space left on device|could not extend file|out of (?:shared )?memory"
)


def require_no_mishap(errors: Iterable[str]) -> None:
    """Raises `Unproven` where one of these, of statements that failed, is the trouble of the server."""
    for error in errors:
        if MISHAP.search(error) and not BAD_ROWS.search(error):
            raise Unproven(advised(f"The drill was disturbed, which says nothing about the backup: {error}"))


def is_its_fault(error: BaseException | None) -> bool:
    """Is the backup to blame? Not for a storage or a server that is away, a full disk, or a killed tool."""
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
