"""Name for the pre-flight check the sequences that a restore or recovery sets back."""

from __future__ import annotations

import time
from collections.abc import Iterator, Mapping
from dataclasses import replace

from jobs.risks.found import FoundRisk
from jobs.runtime.finding import Finding
from jobs.target.sequences import Sequences, compare_sequences, read_sequences
from jobs.target.tables.sequences import positions_in
from pgbr.postgres.client.connection.session import Session, read_rows
from pgbr.postgres.client.errors import QueryFailed
from pgbr.postgres.dumpfiles.archive.contents import Contents
from pgbr.postgres.dumpfiles.archive.relations import RelationKey
from pgbr.postgres.dumpfiles.inventory import Inventory, qualified_name
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.util.text import format_names, pluralize

Positions = Mapping[RelationKey, tuple[int, bool]]  # the arguments of setval()

WATCH_SECONDS = 1.0
APPLICATIONS = """
SELECT FROM pg_stat_activity
WHERE datname = current_database() AND usesysid IS NOT NULL AND NOT starts_with(application_name, 'pgbr')
"""
HARM = "Links, tokens and other systems that hold such an ID will then refer to another row."
NOTHING_TO_ADVANCE = Finding(
    "warn",
    "`--advance-sequences` has no effect, because no database is replaced",
    "Sequences get their positions from the source, so they may repeat IDs that its database has issued.",
    "Omit the option. To continue after those IDs, raise the sequences with setval() after the restore.",
)


def source_positions(contents: Contents, inventory: Inventory) -> Positions | None:
    """Return the positions to which a dump sets its sequences, or None if they are unknown."""
    if contents.toc is None:
        return inventory.sequences if inventory.complete else None
    entries = [entry for entry in contents.toc.entries if entry.kind == "SEQUENCE SET"]
    return {one.key: (one.value, one.is_called) for one in positions_in(entries)}


def check_sequences(
    inside: Session, positions: Positions | None, flags: RestoreFlags, mode: str
) -> Iterator[Finding]:
    """Compare the target's sequences with the source's `positions`, which are None if they are unknown."""
    if mode != "replace" and not (mode == "existing" and flags.restores_everything):
        return
    try:
        live = read_sequences(inside)
    except QueryFailed as error:
        yield Finding("warn", "The sequences could not be compared with the source", str(error))
        return
    advances = flags.for_new_job(mode).advance_sequences
    if advances and mode == "existing":
        loaded = {key: state for key, state in live.items() if positions is None or key in positions}
        yield from _check_idle(inside, loaded)
    if positions is None or not flags.restores_everything:
        verb = "may"
        names = [qualified_name(key) for key, state in live.items() if state.is_called or not state.readable]
    else:
        verb = "will"
        # A dump has no positions for most sequences of extensions.
        relevant = {key: state for key, state in live.items() if state.is_called or key in positions}
        difference = compare_sequences(relevant, _at_positions(live, positions))
        names = difference.behind
        if advances and difference.left_alone:
            title = "Some sequences may issue IDs again, because not all can be advanced"
            yield Finding("warn", title, difference.describe_left_alone())
    if names and advances:
        title = "Sequences will be advanced where possible, which leaves gaps in the numbers"
        yield Finding("ok", title, f"This concerns {format_names(names)}.")
    elif names:
        yield Finding(
            "warn",
            f"{pluralize(len(names), 'sequence')} {verb} go back and issue IDs again",
            f"This concerns {format_names(names)}. {HARM}",
            "To prevent this, use `--advance-sequences`, which leaves gaps in the numbers.",
        )


def _check_idle(inside: Session, earlier: Sequences) -> Iterator[Finding]:
    """Stop if an application is drawing IDs, because only a swap can hold it back meanwhile."""
    deadline = time.monotonic() + WATCH_SECONDS
    while earlier and time.monotonic() < deadline and read_rows(inside, APPLICATIONS):
        time.sleep(WATCH_SECONDS / 10)
        later = read_sequences(inside)
        if moved := [qualified_name(key) for key, state in earlier.items() if later.get(key) != state]:
            message = f"An application is drawing IDs from {format_names(moved)}, and would get some twice."
            remedy = "Stop it until the restore has ended, or use `--mode replace`."
            yield Finding.of_risk(FoundRisk("ids-reissued", message, moved, remedy=remedy))
            return


def _at_positions(live: Sequences, positions: Positions) -> Sequences:
    """Return the source's sequences, assuming that they are defined like the live ones."""
    restored = {}
    for key, (value, is_called) in positions.items():
        if key in live:
            restored[key] = replace(live[key], value=value, is_called=is_called)
    return restored
