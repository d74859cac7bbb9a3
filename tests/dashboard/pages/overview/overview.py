"""Reads the Overview's table of databases."""

from __future__ import annotations

from django.contrib.auth.models import User

from dashboard.health import database_rows as databases
from dashboard.health.database_rows import DatabaseRow, DatabaseState
from dashboard.health.problems import Scope
from jobs.models import Database


def rows(user: User) -> list[DatabaseRow]:
    return databases.database_rows(Scope(user))


def state_of(database: Database) -> DatabaseState:
    return next(row.state for row in rows(database.user) if row.database == database)
