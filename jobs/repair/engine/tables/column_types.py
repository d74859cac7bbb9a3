"""Which column types hold the values of others, and which are numbers."""

from __future__ import annotations

import re

from pgbr.postgres.dumpfiles.archive.columns import DeclaredColumn

INTEGER_BITS = {"smallint": 16, "integer": 32, "bigint": 64}
# The smallest and the largest magnitude, apart from 0.
FLOATS = {"real": ("1e-45", "3.4028235e38"), "double precision": ("5e-324", "1.7976931348623157e308")}
STRING = re.compile(r"text|character varying(?: \( ([0-9]+) \))?")
NUMERIC = re.compile(r"numeric(?: ?\( ?([0-9]+) ?, ?(-?[0-9]+) ?\))?")


def may_hold(new_type: str, old_type: str) -> bool:
    """Return whether a type holds a column's old values, provided that no text is too long."""
    return _holds(new_type, old_type) or bool(shorter_length(new_type, old_type))


def shorter_length(new_type: str, old_type: str) -> int:
    """Return the limit of a text type that is shorter than the old text type, or else 0."""
    before, now = STRING.fullmatch(_spelled(old_type)), STRING.fullmatch(_spelled(new_type))
    return int(now[1]) if before and now and not _holds(new_type, old_type) else 0


def max_length(type_name: str) -> int:
    """Return the limit of a text type, or 0 if it has none."""
    found = STRING.fullmatch(_spelled(type_name))
    return int(found[1] or 0) if found else 0


def is_any_text(type_name: str) -> bool:
    """Return whether a type is text or varchar, whose values, unlike those of char, are stored as given."""
    return bool(STRING.fullmatch(_spelled(type_name)))


def is_same_type(one: str, other: str) -> bool:
    return _spelled(one) == _spelled(other)


def _spelled(type_name: str) -> str:
    return " ".join(DeclaredColumn("", type_name).signature[0])


def _holds(new_type: str, old_type: str) -> bool:
    """Return whether a type is a column's old type, or a wider one that has all of its values."""
    before, now = _spelled(old_type), _spelled(new_type)
    if before in INTEGER_BITS and now in INTEGER_BITS:
        return INTEGER_BITS[before] <= INTEGER_BITS[now]
    narrow, wide = STRING.fullmatch(before), STRING.fullmatch(now)
    if narrow and wide:
        return not wide[1] or (bool(narrow[1]) and int(narrow[1]) <= int(wide[1]))
    narrow, wide = NUMERIC.fullmatch(before), NUMERIC.fullmatch(now)
    if narrow and wide and narrow[1] and wide[1]:
        more_digits, more_decimals = int(wide[1]) - int(narrow[1]), int(wide[2]) - int(narrow[2])
        return 0 <= more_decimals <= more_digits
    return before == now or (narrow is not None and now == "numeric")


def is_number(base_type: str) -> bool:
    return base_type in (*INTEGER_BITS, *FLOATS, "money") or bool(NUMERIC.fullmatch(base_type))


def adjusted_value(base_type: str, current: str, old: str, new: str) -> str:
    """Return SQL for `current` + (`old` - `new`), which is NULL unless the type can hold that."""
    # Arithmetic on floats raises an error when it overflows, and their direct cast to numeric drops digits.
    cast = "::text::numeric" if base_type in FLOATS else "::numeric"
    value = f"({current}{cast} + ({old}{cast} - {new}{cast}))"
    fits = f"{value} <> 'NaN'"
    if base_type in FLOATS:
        smallest, largest = FLOATS[base_type]
        fits = f"{value} = 0 OR abs({value}) BETWEEN {smallest} AND {largest}"
    elif base_type == "money":  # It counts the currency's smallest unit in 64 bits.
        fits = f"abs({value}) * 10::numeric ^ scale(0::money::numeric) < {2**63}"
    elif base_type in INTEGER_BITS:
        limit = 2 ** (INTEGER_BITS[base_type] - 1)
        fits = f"{value} BETWEEN {-limit} AND {limit - 1}"
    elif (numeric := NUMERIC.fullmatch(base_type)) and numeric[1]:
        fits = f"abs({value}) < 1e{int(numeric[1]) - int(numeric[2])}"
    return f"CASE WHEN {fits} THEN {value}::{base_type} END"
