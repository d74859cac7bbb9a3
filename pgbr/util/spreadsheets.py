"""Write CSV cells that a spreadsheet neither evaluates nor converts."""

from __future__ import annotations

import re

BYTE_ORDER_MARK = "\ufeff"  # Without it, Excel does not read the file as UTF-8.
# A spreadsheet evaluates a cell that starts with one of these. Some also accept the full-width forms.
FORMULA_STARTS = tuple("=+-@\uff1d\uff0b\uff0d\uff20")
# Where Excel splits lines at semicolons it ignores the quotes, so a cell can start inside a value.
INNER_FORMULA = re.compile(rf"""(?<=[;\r\n\t])(?=[ "]*['{re.escape("".join(FORMULA_STARTS))}])""")
SHORT_INTEGER = re.compile(r"0|[1-9][0-9]{0,10}")
DATE_OR_BOOLEAN = re.compile(r"[^\W\d]{3,9}[\s./-]*\d[\d\s.,/:-]*|true|false", re.IGNORECASE)


def as_cell(value: str) -> str:
    """Return the value with an apostrophe wherever a spreadsheet would change what follows.

    To get the value back, remove one apostrophe at the start and after each semicolon, tab and line break.
    """
    is_word = value[:1].isalpha() and not DATE_OR_BOOLEAN.fullmatch(value)
    guarded = INNER_FORMULA.sub("'", value)
    return guarded if is_word or SHORT_INTEGER.fullmatch(value) else f"'{guarded}"
