"""The current time and time zone of the demo data."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import UTC, datetime, time, timedelta
from typing import Any
from zoneinfo import ZoneInfo

DAYS = 30
MORNING = time(9, 30)
# One zone for each whole hour from UTC-11 to UTC+12, none with daylight saving time.
ZONES = (
    "Pacific/Pago_Pago", "Pacific/Honolulu", "Pacific/Gambier", "Pacific/Pitcairn", "America/Phoenix",
    "America/Costa_Rica", "America/Lima", "America/La_Paz", "America/Sao_Paulo", "America/Noronha",
    "Atlantic/Cape_Verde", "Atlantic/Reykjavik", "Africa/Lagos", "Africa/Johannesburg", "Africa/Nairobi",
    "Asia/Dubai", "Asia/Karachi", "Asia/Dhaka", "Asia/Bangkok", "Asia/Singapore", "Asia/Tokyo",
    "Australia/Brisbane", "Pacific/Noumea", "Pacific/Tarawa",
)  # fmt: skip


@dataclass(frozen=True)
class Clock:
    now: datetime  # Timezone-aware, in `zone`.
    zone: str

    @classmethod
    def this_morning(cls) -> Clock:
        now = datetime.now(UTC)
        zone = next(name for name in ZONES if _is_morning(now.astimezone(ZoneInfo(name))))
        return cls(now.astimezone(ZoneInfo(zone)), zone)

    def at(self, days_ago: int, hour: int, minute: int = 0, **later: Any) -> datetime:
        day = self.now.date() - timedelta(days=days_ago)
        moment = datetime.combine(day, time(hour, minute), self.now.tzinfo)
        return (moment + timedelta(**later)).astimezone(UTC)

    def ago(self, **parts: Any) -> datetime:
        return (self.now - timedelta(**parts)).astimezone(UTC)


def _is_morning(local: datetime) -> bool:
    passed = (local.hour - MORNING.hour) * 60 + local.minute - MORNING.minute
    return 0 <= passed < 60
