"""Recovery windows and recovery plans, computed from the rows of the stored base backups and WAL.

A window starts at a base backup and lasts as long as the WAL from that backup's first segment is continuous,
across timeline switches. If timelines overlap in time, a time belongs to the oldest one that had reached it,
because that is the state that the server had then, even if the branch was abandoned later.
An unsafe incremental (see `jobs.pitr.unsafe_incrementals`) starts no window, and no plan starts from it.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from uuid import UUID

from django.conf import settings
from django.db.models import Exists, OuterRef, Q, QuerySet

from jobs.catalog.usable_copies import lost_message, surviving_copies
from jobs.errors import ServiceError
from jobs.metadata.sql import fetch_rows
from jobs.models.history import Status
from jobs.models.pitr import BaseBackup, PitrServer, RecoveryPoint, SecondCopy, WalFile, WalTimeline
from jobs.pitr.servers import older_servers
from jobs.pitr.unsafe_incrementals import OVERRIDE_ADVICE, Flaw, flaws_of
from jobs.pitr.wal.wal_files import live_files, segment_bytes_of
from pgbr.postgres.wal.lsn import parse_history, segment_start

MAX_LISTED_WINDOWS = 5
# The base backups of an idle primary's standby share their time.
OLDEST_FIRST = ("consistent_at", "end_lsn", "backup__created_at")

# A file starts a new run if no earlier file of its timeline reaches its start.
RUNS_SQL = """
WITH files AS (
    SELECT timeline, start_lsn, end_lsn, records_end_lsn, greatest(complete_until, last_commit_at) AS until,
        max(end_lsn) OVER (
            PARTITION BY timeline ORDER BY start_lsn ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING
        ) AS reached
    FROM {files}
), numbered AS (
    SELECT *,
        count(*) FILTER (WHERE reached < start_lsn) OVER (PARTITION BY timeline ORDER BY start_lsn) AS run
    FROM files
)
SELECT timeline, min(start_lsn) AS start_lsn, max(end_lsn) AS end_lsn,
    max(records_end_lsn) AS records_end_lsn, max(until) AS until
FROM numbered GROUP BY timeline, run ORDER BY timeline, run
"""
LIVE_FILES = "pitr_wal_files WHERE server_id = %(id)s AND delete_after IS NULL"
COPIED_FILES = "pitr_wal_copies WHERE second_id = %(id)s AND is_stored"


@dataclass(frozen=True)
class Window:
    """A period in which every time can be recovered, including `start` and `end`."""

    start: datetime
    end: datetime

    def __contains__(self, moment: datetime) -> bool:
        return self.start <= moment <= self.end

    def as_dict(self) -> dict[str, str]:
        return {"start": self.start.isoformat(), "end": self.end.isoformat()}


@dataclass(frozen=True)
class UnsafePeriod(Window):
    """A period that only an unsafe incremental reaches. `reason` is a clause."""

    reason: str

    @property
    def explanation(self) -> str:
        return f"Only an unsafe incremental base backup reaches this period: {self.reason}."

    def as_dict(self) -> dict[str, str]:
        return super().as_dict() | {"reason": self.explanation}


@dataclass(frozen=True)
class RecoveryPlan:
    """A base backup and the WAL that leads from its first segment to the target, on `timeline`.

    `files` are in replay order and usually reach a little past the target. An ancestor's last file may also
    reach past the position at which the next timeline branched off.
    """

    base: BaseBackup
    timeline: int
    files: list[WalFile]

    @property
    def records_end_lsn(self) -> int:
        """The end of the last whole record in the files."""
        return max(file.records_end_lsn for file in self.files if file.timeline == self.timeline)


@dataclass(frozen=True)
class Run:
    """Continuous WAL on one timeline. It holds every commit up to `until`."""

    timeline: int
    start_lsn: int
    end_lsn: int
    records_end_lsn: int
    until: datetime | None


@dataclass(frozen=True)
class Chain:
    """A run, the WAL of its ancestors that leads to it without a gap, and the base backups on that way.

    `ancestors` are (timeline, LSN at which the next one branched off). Times before `not_before` belong to
    an abandoned branch. `all_bases` are sorted oldest first, and `flaws` has the unsafe ones by id. `bases`
    are those from which a recovery may start.
    """

    run: Run
    start_lsn: int
    ancestors: list[tuple[int, int]]
    bases: list[BaseBackup]
    not_before: datetime | None
    all_bases: list[BaseBackup]
    flaws: Mapping[UUID, Flaw]

    def with_all_bases(self) -> Chain:
        return replace(self, bases=self.all_bases)

    def with_safe_bases(self) -> Chain:
        """Return the chain without unsafe incrementals, even if the override allows them."""
        return replace(self, bases=[base for base in self.all_bases if base.backup_id not in self.flaws])

    @property
    def end(self) -> datetime | None:
        """The time of its last state. An idle server's WAL may have no time after its base backup."""
        return max(filter(None, (self.run.until, self.bases[-1].consistent_at))) if self.bases else None

    @property
    def window(self) -> Window | None:
        if not self.bases or self.run.until is None:
            return None
        start = max(self.bases[0].consistent_at, self.not_before or self.bases[0].consistent_at)
        return Window(start, self.run.until) if start <= self.run.until else None


def intact_bases(server: PitrServer, second: SecondCopy | None = None) -> QuerySet[BaseBackup]:
    """Return the server's base backups that have an intact file that counts, oldest first."""
    stored = surviving_copies().filter(backup_id=OuterRef("backup_id"))
    if second:
        stored = stored.filter(storage_id=second.storage_id, storage_key__startswith=second.folder)
    rows = BaseBackup.objects.filter(server=server, backup__status=Status.COMPLETED, backup__trashed_at=None)
    return rows.filter(Exists(stored)).order_by(*OLDEST_FIRST)


def complete_bases(server: PitrServer, second: SecondCopy | None = None) -> QuerySet[BaseBackup]:
    """Return the intact base backups that are full, or build only on intact ones, oldest first."""
    children = defaultdict(list)
    for backup_id, parent_id in intact_bases(server, second).values_list("backup_id", "parent_id"):
        children[parent_id].append(backup_id)
    complete = children[None]
    for backup_id in complete:  # The list grows by each one's children.
        complete.extend(children[backup_id])
    return BaseBackup.objects.filter(backup_id__in=complete).order_by(*OLDEST_FIRST)


def usable_bases(server: PitrServer) -> QuerySet[BaseBackup]:
    """Return the complete base backups that are safe, or that the override allows, oldest first."""
    refused = [backup_id for backup_id, flaw in flaws_of(server).items() if not flaw.is_overridden]
    return complete_bases(server).exclude(backup_id__in=refused)


def chains_of(server: PitrServer, second: SecondCopy | None = None) -> list[Chain]:
    """Return a chain for each run of the server's WAL, ordered by timeline and position.

    With `second`, only the files in that copy count.
    """
    runs = _runs_of(server, second)
    if not runs:
        return []
    histories: defaultdict[int, list[tuple[int, int]]] = defaultdict(list)
    if runs[-1].timeline > 1:
        for row in WalTimeline.objects.filter(server=server):
            histories[row.timeline] = parse_history(row.history)
    bases, segment_bytes = list(complete_bases(server, second)), segment_bytes_of(server)
    flaws = {}
    if any(base.parent_id for base in bases):
        flaws = flaws_of(server)
    return [_chain(run, runs, histories[run.timeline], bases, flaws, segment_bytes) for run in runs]


def _runs_of(server: PitrServer, second: SecondCopy | None) -> list[Run]:
    if second:
        rows = fetch_rows(RUNS_SQL.format(files=COPIED_FILES), {"id": second.pk})
    else:
        rows = fetch_rows(RUNS_SQL.format(files=LIVE_FILES), {"id": server.pk})
    return [Run(**row) for row in rows]


def _chain(
    run: Run,
    runs: list[Run],
    history: list[tuple[int, int]],
    bases: list[BaseBackup],
    flaws: Mapping[UUID, Flaw],
    segment_bytes: int,
) -> Chain:
    start = run.start_lsn
    ancestors: list[tuple[int, int]] = []
    # A timeline's first segment starts with a copy of its parent's WAL, which proves nothing about it.
    branches = history if run.records_end_lsn >= _branch_lsn(history) else []
    for timeline, switch in reversed(branches):
        if start > switch:
            break
        ancestors.insert(0, (timeline, switch))
        leading = (other for other in runs if other.timeline == timeline and other.start_lsn < start)
        start = next((other.start_lsn for other in leading if start <= other.end_lsn), start)
    ends = {**dict(ancestors), run.timeline: run.records_end_lsn}
    on_the_way = [
        base
        for base in bases
        if start <= segment_start(base.start_lsn, segment_bytes)
        and base.end_lsn <= ends.get(base.timeline, -1)
    ]
    switches = dict(history)
    abandoned = [
        other.until
        for other in runs
        if other.until and other.timeline < run.timeline
        if other.records_end_lsn > switches.get(other.timeline, -1)
    ]
    allowed = _allowed_bases(on_the_way, flaws)
    return Chain(run, start, ancestors, allowed, max(abandoned, default=None), on_the_way, flaws)


def _branch_lsn(ancestors: list[tuple[int, int]]) -> int:
    """Return the position at which a timeline branched off from its parent, or 0 if it has none."""
    if not ancestors:
        return 0
    _, switch = ancestors[-1]
    return switch


def _allowed_bases(bases: list[BaseBackup], flaws: Mapping[UUID, Flaw]) -> list[BaseBackup]:
    """Return those that a recovery may start from. One that a drill found wrong is only a last resort."""
    allowed: list[BaseBackup] = []
    for base in bases:
        flaw = flaws.get(base.backup_id)
        is_last_resort = settings.ALLOW_UNSAFE_INCREMENTALS and not allowed
        if flaw is None or flaw.is_overridden or is_last_resort:
            allowed.append(base)
    return allowed


def windows_of(server: PitrServer) -> list[Window]:
    """Return the periods that can be recovered, oldest first. They do not overlap."""
    return merged_windows(chains_of(server))


def merged_windows(chains: list[Chain]) -> list[Window]:
    merged: list[Window] = []
    for window in sorted(filter(None, (chain.window for chain in chains)), key=lambda window: window.start):
        if merged and window.start <= merged[-1].end:
            merged[-1] = Window(merged[-1].start, max(merged[-1].end, window.end))
        else:
            merged.append(window)
    return merged


def unsafe_periods(chains: list[Chain]) -> list[UnsafePeriod]:
    """Return the periods that are in no window only because an incremental is unsafe, oldest first."""
    periods: list[UnsafePeriod] = []
    for chain in chains:
        whole = chain.with_all_bases().window
        if whole is None or whole == chain.window:
            continue
        end = chain.window.start if chain.window else whole.end
        if periods and whole.start <= periods[-1].end:  # It continues on a new timeline.
            periods[-1] = replace(periods[-1], end=max(end, periods[-1].end))
        else:
            periods.append(UnsafePeriod(whole.start, end, chain.flaws[chain.all_bases[0].backup_id].reason))
    return periods


def lacks_base_backup(server: PitrServer, chains: list[Chain] | None = None) -> bool:
    """Return whether the newest WAL cannot be recovered safely until another base backup is taken.

    A base backup whose last WAL has yet to be stored counts. `chains` is the result of `chains_of`, if known.
    """
    chains = chains_of(server) if chains is None else chains
    if not chains:
        return not usable_bases(server).exists()
    newest = chains[-1].with_safe_bases()
    # A base backup needs its first segment from the start.
    first = segment_start(newest.start_lsn - 1, segment_bytes_of(server)) + segment_bytes_of(server)
    ahead = complete_bases(server).filter(timeline__gte=newest.run.timeline, start_lsn__gte=first)
    return not newest.bases and not ahead.exclude(backup_id__in=newest.flaws).exists()


def plan_recovery(
    server: PitrServer, *, at: datetime | None = None, point: RecoveryPoint | None = None
) -> RecoveryPlan:
    """Return what a recovery to the time `at`, or to just before `point`, must read. Give one of the two.

    Raise `ServiceError` if the target is in no window.
    """
    chains = _readable_chains(server)
    if point is not None and at is None:
        for chain in chains:
            if base := _base_before(chain, point.timeline, point.stop_lsn):
                return _plan(server, chain, base, Q(records_end_lsn__gt=point.stop_lsn))
        target = f"The moment before {point} at {_format_time(point.time)}"
        _refuse_unsafe_position(chains, target, point.timeline, point.stop_lsn)
    elif at is not None and point is None:
        # The end of the newest history wins over an abandoned branch that reached a later time.
        if chains and at == chains[-1].end:
            return _plan(server, chains[-1], chains[-1].bases[-1], Q(pk=None))
        for chain in chains:
            if (window := chain.window) and at in window:
                base = [base for base in chain.bases if base.consistent_at <= at][-1]
                return _plan(server, chain, base, Q(last_commit_at__gt=at) | Q(complete_until__gte=at))
        target = _format_time(at)
        for period in unsafe_periods(chains):
            if at in period:
                raise ServiceError(unsafe_refusal(chains, target, period.reason))
    else:
        raise ValueError("give either a time or a recovery point")
    raise ServiceError(_refusal(server, target, merged_windows(chains)))


def plan_commit(server: PitrServer, timeline: int, lsn: int, *, with_earlier: bool = False) -> RecoveryPlan:
    """Return what a replay up to and including the record at `lsn` must read, or raise `ServiceError`.

    With `with_earlier`, the files also have the continuous WAL before the base backup.
    """
    chains = _readable_chains(server)
    for chain in chains:
        if base := _base_before(chain, timeline, lsn):
            return _plan(server, chain, base, Q(records_end_lsn__gt=lsn), with_earlier=with_earlier)
    _refuse_unsafe_position(chains, "The transaction", timeline, lsn)
    periods = describe_windows(merged_windows(chains))
    raise ServiceError(
        f"The transaction is outside the recovery window of {server.name!r}, so its rows cannot be read. "
        + (f"Only transactions {periods} can be reverted." if periods else "The server has no window yet.")
    )


def plan_until_backup(server: PitrServer, chain: Chain, start: BaseBackup, end: BaseBackup) -> RecoveryPlan:
    """Return what a replay from the base backup `start` to the end of `end`, on one chain, must read."""
    return _plan(server, chain, start, Q(records_end_lsn__gte=end.end_lsn))


def plan_chain(server: PitrServer, chain: Chain, base: BaseBackup) -> RecoveryPlan:
    """Return all of a chain's WAL, with one of its base backups."""
    return _plan(server, chain, base, Q(pk=None), with_earlier=True)


def _refuse_unsafe_position(chains: list[Chain], target: str, timeline: int, lsn: int) -> None:
    """Raise `ServiceError` if an unsafe incremental reaches a position that no window has."""
    for chain in chains:
        if base := _base_before(chain.with_all_bases(), timeline, lsn):
            raise ServiceError(unsafe_refusal(chains, target, chain.flaws[base.backup_id].reason))


def unsafe_refusal(chains: list[Chain], target: str, reason: str) -> str:
    """Return the message for a target that only an incremental reaches which is unsafe for `reason`."""
    text = (
        f"{target} can be reached only through an unsafe incremental base backup: {reason}. The WAL since "
        "its full backup is no longer stored."
    )
    if periods := describe_windows(merged_windows(chains)):
        text += f" Times {periods} are safe."
    return f"{text} {OVERRIDE_ADVICE}"


def _readable_chains(server: PitrServer) -> list[Chain]:
    chains = chains_of(server)
    if server.storage.lost_at and not any(chain.all_bases for chain in chains):
        raise ServiceError(lost_message([server.storage]))
    return chains


def is_recoverable(chains: list[Chain], point: RecoveryPoint) -> bool:
    """Return whether `plan_recovery` would accept the point, given the result of `chains_of`."""
    return any(_base_before(chain, point.timeline, point.stop_lsn) for chain in chains)


def _base_before(chain: Chain, timeline: int, lsn: int) -> BaseBackup | None:
    """Return the chain's newest base backup from which replay reaches a position, or None."""
    ends = {**dict(chain.ancestors), chain.run.timeline: chain.run.records_end_lsn}
    if lsn >= ends.get(timeline, -1):
        return None
    return next((base for base in reversed(chain.bases) if base.end_lsn <= lsn), None)


def _plan(
    server: PitrServer, chain: Chain, base: BaseBackup, passes_target: Q, *, with_earlier: bool = False
) -> RecoveryPlan:
    run, size = chain.run, segment_bytes_of(server)
    start = segment_start(chain.start_lsn + size - 1 if with_earlier else base.start_lsn, size)
    # Lower bounds on the start let the index skip the files before the base backup.
    files = live_files(server).filter(start_lsn__gte=start)
    own = Q(timeline=run.timeline, start_lsn__gte=run.start_lsn, start_lsn__lt=run.end_lsn)
    branched_at = _branch_lsn(chain.ancestors)
    enough = files.filter(own, passes_target, records_end_lsn__gte=max(base.end_lsn, branched_at))
    end = enough.order_by("start_lsn").values_list("end_lsn", flat=True).first() or run.end_lsn
    wanted = own & Q(start_lsn__lt=end)
    for timeline, switch in chain.ancestors:
        wanted |= Q(timeline=timeline, start_lsn__lt=switch)
    found = list(files.filter(wanted).order_by("timeline", "start_lsn", "end_lsn"))
    _require_continuous(server, found, start, max(base.end_lsn, min(end, run.end_lsn)), dict(chain.ancestors))
    return RecoveryPlan(base, run.timeline, found)


def _require_continuous(
    server: PitrServer, files: list[WalFile], start: int, end: int, switches: dict[int, int]
) -> None:
    """Check the selected files themselves, because one may have been lost since the runs were read."""
    for file in sorted(files, key=lambda file: file.start_lsn):
        if file.start_lsn <= start:
            start = max(start, min(file.end_lsn, switches.get(file.timeline, file.end_lsn)))
    if start < end:
        raise ServiceError(f"The recovery window of {server.name!r} has just changed. Try again.")


def describe_windows(windows: list[Window]) -> str:
    """Return the latest windows as a phrase that starts with "from", or "" if there are none."""
    return " or ".join(
        f"from {_format_time(window.start)} to {_format_time(window.end)}"
        for window in windows[-MAX_LISTED_WINDOWS:]
    )


def _refusal(server: PitrServer, target: str, windows: list[Window]) -> str:
    if windows:
        text = f"{target} is outside the recovery window of {server.name!r}. "
        text += f"Choose a time {describe_windows(windows)}."
    else:
        text = (
            f"{server.name!r} has no recovery window. A window starts once a base backup has completed and "
            "the WAL written during it is stored."
        )
    for older in older_servers(server)[:MAX_LISTED_WINDOWS]:
        if periods := describe_windows(windows_of(older)):
            text += f" The older server {older.name!r} can be recovered {periods}."
    return text


def _format_time(moment: datetime) -> str:
    """Format a time without rounding, so that a window's bounds are accepted when they are typed back."""
    return f"{moment.astimezone(UTC).replace(tzinfo=None)} UTC"
