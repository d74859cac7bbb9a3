"""The answer to "What happened?": the proposals for a database, and the target that they write to."""

from __future__ import annotations

from dataclasses import dataclass

from django.contrib.auth.models import User

from jobs.access.roles import Role, require_role
from jobs.alarms.incidents import STOP_WRITERS_FIRST
from jobs.connections.conninfo import server_facts
from jobs.guide.evidence import Evidence
from jobs.guide.proposal import Proposal, Situation
from jobs.guide.tables import for_tables
from jobs.guide.whole import for_database
from jobs.models import BackupJob, Database, PitrServer
from jobs.pitr.servers import default_targets, name_on_server, server_for
from jobs.restore.enqueue import require_visible


@dataclass(frozen=True)
class Advice:
    """`proposals` has the best first. `target` is the database itself, or that on a standby's primary.

    `major` is the database's major version of PostgreSQL, or 0 if that is unknown. If the user is to be
    asked which tables were changed, `tables` has their patterns, and `backups` the sources, newest first.
    """

    proposals: list[Proposal]
    notes: list[str]
    server: PitrServer | None
    target: Database
    major: int
    tables: list[str]
    backups: list[BackupJob]

    @property
    def recommended(self) -> Proposal | None:
        """The best proposal, unless it is only a guess or one of several candidates."""
        if self.proposals and not (self.proposals[0].is_guess or self.proposals[0].is_one_of_several):
            return self.proposals[0]
        return None


def advise(database: Database, situation: Situation, *, by: User, incident: str = "") -> Advice:
    """Return what the user can do, preferring the incident with this ID. Raise `ServiceError`.

    This changes nothing. Unless the server is lost or a copy is wanted, it reads the live database.
    """
    require_role(by, Role.OPERATOR)
    require_visible(database, by)
    evidence, target = Evidence(database, by), _writable(database)
    if situation not in (Situation.SERVER, Situation.COPY):
        evidence.inspect(list_tables=situation == Situation.ROWS and not evidence.is_streamed)
        if target.protected:
            evidence.notes.append(
                f"{target.name} is protected. An admin must first turn that off in its settings."
            )
    if situation != Situation.SERVER and server_facts(target).get("in_recovery"):
        evidence.notes.append(f"{target.name} is on a standby. Add its primary, and select that in the form.")
    if evidence.damage_note:
        evidence.notes.append(f"{evidence.damage_note} It is not offered.")
    plan = for_tables if situation in (Situation.ROWS, Situation.TABLE) else for_database
    proposals = list(plan(evidence, situation, incident))
    if proposals and proposals[0].may_reuse_keys and not proposals[0].is_guess:
        evidence.notes.insert(0, STOP_WRITERS_FIRST)
    if proposals and proposals[0].is_one_of_several:
        evidence.notes.append("Several changes could be the mistake. Select the one that matches it.")
    return Advice(
        proposals,
        evidence.notes,
        evidence.server,
        target,
        _major(evidence),
        evidence.tables,
        evidence.archives,
    )


def _major(evidence: Evidence) -> int:
    seen = server_facts(evidence.database).get("version_num")
    streamed = evidence.server.major if evidence.server else None
    return max(seen // 10000 if isinstance(seen, int) else 0, streamed or 0)


def _writable(database: Database) -> Database:
    server = server_for(database)
    found = default_targets(server, name_on_server(database)) if server and server.is_standby else []
    return next((each for each in found if each.user_id == database.user_id), database)
