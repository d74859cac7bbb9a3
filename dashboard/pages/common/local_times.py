"""Convert the UTC timestamps in a text to the viewer's time zone."""

from __future__ import annotations

import re
from datetime import UTC, datetime

from django.utils import timezone

from pgbr.util.references import parse

_UTC_TIMESTAMP = re.compile(r"\b(\d{4}-\d\d-\d\d \d\d:\d\d)(:\d\d)?(\.\d{6})? UTC\b", re.ASCII)


def localize_timestamps(text: str) -> str:
    """Convert the timestamps in a stored text, and leave out their microseconds."""
    return _UTC_TIMESTAMP.sub(lambda found: _localize(found, fraction=""), text)


def localize_message(message: str) -> str:
    """Convert the timestamps in a message, except those in commands and quoted text, which may be copied.

    Microseconds stay, so that the bound of a recovery window is accepted when it is typed back.
    """
    shown = ""
    for part in map(str, parse(message)):
        if part.startswith(("`", "'", '"')):
            shown += part
        else:
            shown += _UTC_TIMESTAMP.sub(lambda found: _localize(found, fraction=found[3] or ""), part)
    return shown


def _localize(found: re.Match[str], *, fraction: str) -> str:
    """Convert a matched timestamp. An invalid one, which an upload's name may contain, stays as it is."""
    try:
        minute = timezone.localtime(datetime.fromisoformat(found[1]).replace(tzinfo=UTC))
    except ValueError, OverflowError:
        return found[0]
    return f"{minute:%Y-%m-%d %H:%M}{found[2] or ''}{fraction} {minute:%Z}"
