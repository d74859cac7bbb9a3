"""State shared by the simulated users of a chaos run, including what pgbr has promised them."""

from __future__ import annotations

import threading
import uuid
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime
from random import Random
from typing import Any
from uuid import UUID

import psycopg
from django.db.models import Model, QuerySet
from psycopg import sql

from jobs.access.secrets import encrypt
from jobs.models import BackupJob, Database
from jobs.target.undo_state import TargetJob
from tests import servers
from tests.chaos.ledger import Source
from tests.chaos.servers import Server
from tests.chaos.stage import Stage

Act = Callable[[Random], str]


class NothingToDo(Exception):
    """There is nothing to apply this action to yet."""


@dataclass
class Scene:
    """The databases of a run and the expectations that are checked at its end.

    `promised` has the job ids that a service has returned to a caller. `slots` has the (schedule id, time)
    pairs that were made due and not withdrawn. `broken` describes incorrect responses from the web server.
    `deleted_writes` has the restores and migrations whose records a user has deleted.
    """

    stage: Stage
    sources: dict[str, Source]  # Keyed by the name that is recorded in their data.
    theirs: list[Database]  # Registered by the second user.
    promised: set[UUID] = field(default_factory=set)
    slots: set[tuple[UUID, datetime]] = field(default_factory=set)
    broken: list[str] = field(default_factory=list)
    deleted_writes: list[TargetJob] = field(default_factory=list)
    lock: threading.RLock = field(default_factory=threading.RLock)
    _deleted: set[UUID] = field(default_factory=set)
    # Trashing is counted, and kept apart from deletion, because actions overlap: restoring a backup from the
    # trash must not cancel another action's deletion.
    _trashed: Counter[UUID] = field(default_factory=Counter)

    @property
    def forgotten(self) -> set[UUID]:
        """Return the ids of history rows that were, or may have been, deleted."""
        with self.lock:
            return self._deleted | set(self._trashed)

    def promise(self, job: UUID) -> UUID:
        with self.lock:
            self.promised.add(job)
        return job

    def forget(self, row: Model) -> None:
        with self.lock:
            self._deleted.add(row.pk)

    def trash(self, row: Model) -> None:
        with self.lock:
            self._trashed[row.pk] += 1

    def take_back(self, row: Model) -> None:
        with self.lock:
            self._trashed -= Counter([row.pk])

    def database(self, dice: Random) -> Database:
        """Return a random database to back up, occasionally one that belongs to the second user."""
        if dice.random() < 0.15:
            return dice.choice(self.theirs)
        return dice.choice(self.stage.databases)

    def target(self, dice: Random) -> Database:
        return dice.choice(self.stage.targets)

    def new_enough(self, dice: Random, target: Database, source: Database | None) -> Database:
        """Return `target`, or usually another one if its major version is older than the source's."""
        if source is None or source.name not in self.stage.at or dice.random() < 0.1:
            return target
        major = self.server(source).major
        fit = [one for one in self.stage.targets if self.server(one).major >= major]
        return target if target in fit else dice.choice(fit)

    def server(self, database: Database) -> Server:
        return self.stage.at[database.name][0]

    def name_at(self, database: Database) -> str:
        return self.stage.at[database.name][1]


def scene(stage: Stage, seed: int) -> Scene:
    """Fill the source databases and return the scene. Writes to them do not start yet."""
    sources = {}
    for database in stage.databases:
        server, name = stage.at[database.name]
        dice = Random(f"{seed}/changes of {name}")  # noqa: S311  # Reproducible, not secret.
        sources[name] = Source(name, server.itself.url(name, servers.RESTORER), dice)
        sources[name].create()
    server, name = stage.at[stage.databases[0].name]
    theirs = Database.objects.create(user=stage.other, name="theirs", sealed_url=encrypt(server.url(name)))
    stage.at["theirs"] = (server, name)
    return Scene(stage, sources, [theirs])


def any_of[Row: Model](dice: Random, rows: QuerySet[Row], newest: int = 40) -> Row:
    """Return a random row among the `newest`. Raise `NothingToDo` if there are none."""
    found = list(rows.order_by("-created_at", "id")[:newest])
    if not found:
        raise NothingToDo
    return dice.choice(found)


def a_backup(dice: Random, **wanted: Any) -> BackupJob:
    return any_of(dice, BackupJob.objects.filter(status="completed", **wanted))


def fresh_name(dice: Random, word: str) -> str:
    """Return an unused name that is short enough for pgbr to append a suffix."""
    return f"{word}_{uuid.UUID(int=dice.getrandbits(128)).hex[:10]}"


def drop(server: Server, name: str) -> None:
    statement = sql.SQL("DROP DATABASE IF EXISTS {} WITH (FORCE)").format(sql.Identifier(name))
    with server.session() as session:
        session.execute(statement)


def make_empty(server: Server, name: str) -> None:
    """Drop and recreate a database, as an operator would before a restore."""
    drop(server, name)
    owner = sql.Identifier(servers.RESTORER)
    with server.session() as session, suppress(psycopg.errors.DuplicateDatabase):
        session.execute(
            sql.SQL("CREATE DATABASE {} OWNER {} TEMPLATE template0").format(sql.Identifier(name), owner)
        )
