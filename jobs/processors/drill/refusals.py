"""Pure functions that identify the restore errors caused by a drill's environment.

An error is a line of `RestoreErrors.first` or `ScriptResult.first`. pg_restore does not report SQLSTATE
codes, so errors are classified by their text.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Sequence

# A drill restores as an unprivileged role (see `made_ready`). Errors about objects that need a superuser, or
# that the temporary server lacks, say nothing about the backup.
REFUSED_HERE = re.compile(
    r"permission denied|(?:must be|only) (?:a )?superuser|must be owner|must be able to SET ROLE|"
    r"could not create locale|could not access file|could not open \S+ file|"
    r'unrecognized configuration parameter|(?:role|tablespace) "[^"]*" does not exist|'
    r'collation "[^"]*" for encoding'
)
# Features that depend on how PostgreSQL was built (ICU, libxml, lz4) or on data installed on the host.
MISSING_FEATURE = re.compile(
    r"not supported (?:in|by) this build|requires the server to be built with|unsupported XML feature|"
    r"compression method \w+ not supported|could not open collator|ICU locale|"
    r'text search \w+ "pg_catalog\.[^"]*" does not exist|time zone "[^"]*" not recognized'
)
PARTITION_BOUNDS = re.compile(
    r"partition constraint|no partition of relation|empty range bound|would overlap partition"
)
CHECK_VIOLATION = re.compile(r'violates check constraint "([^"]*)"')
MISSING_KEY = re.compile(r'violates foreign key constraint.* is not present in table "([^"]*)"')
LOADS_ROWS = re.compile(r"^TABLE DATA |^line \d+: (?:COPY|INSERT) ")
# Rows that any server would reject (SQLSTATE classes 22 and 23). These messages include the row's values,
# which can contain any text.
BAD_ROWS = re.compile(
    r"violates (?:unique|check|not-null|foreign key|exclusion|partition) constraint|is violated by|"
    r"could not create (?:unique index|exclusion constraint)|invalid (?:input|byte sequence)|"
    r"value too long|missing data for column|extra data after"
)
NOT_THERE = re.compile(r": ([^:]*) does not exist")
NAME = re.compile(r'"([^"]+)"|([\w$.]+)\(')


def sorted_out(
    errors: Sequence[str], *, lacks_extensions: bool, locale_dependent: Collection[str] = ()
) -> tuple[list[str], list[str]]:
    """Split errors into those caused by the drill's environment and those caused by the backup.

    The objects of a missing extension are unknown, so if one is missing, only invalid rows count against the
    backup. `locale_dependent` names the constraints and partitioned tables affected by a substituted locale.
    """
    excused, own = list[str](), list[str]()
    for error in errors:
        unavailable = lacks_extensions or REFUSED_HERE.search(error) or MISSING_FEATURE.search(error)
        is_gap = (
            ((unavailable or _needs_one_of(error, excused)) and not BAD_ROWS.search(error))
            or _is_caused_by_locale(error, locale_dependent)
            or _references_unloaded_table(error, excused)
        )
        (excused if is_gap else own).append(error)
    return excused, own


def is_named(name: str, errors: Sequence[str]) -> bool:
    """Return whether any error contains `name` as a whole word, quoted or not."""
    whole = re.compile(r"(?<!\w)" + re.escape(name.replace('"', "")) + r"(?!\w)")
    return any(whole.search(error.replace('"', "")) for error in errors)


def _is_caused_by_locale(error: str, locale_dependent: Collection[str]) -> bool:
    if check := CHECK_VIOLATION.search(error):
        return check[1] in locale_dependent
    return bool(locale_dependent and PARTITION_BOUNDS.search(error))


def _references_unloaded_table(error: str, excused: Sequence[str]) -> bool:
    """Return whether a foreign key failed because the rows it references could not be loaded here."""
    key = MISSING_KEY.search(error)
    return bool(key and is_named(key[1], [other for other in excused if LOADS_ROWS.search(other)]))


def _needs_one_of(error: str, excused: Sequence[str]) -> bool:
    """Return whether the error is about an object that one of the `excused` errors failed to create.

    This is assumed if the missing object has no name, as with an operator.
    """
    missed = NOT_THERE.search(error)
    if not (missed and excused):
        return False
    names = [quoted or called for quoted, called in NAME.findall(missed[1])]
    return not names or any(is_named(name, excused) for name in names)
