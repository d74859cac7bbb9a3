"""Create the source's policies for the target's roles. pg_restore would fail for a missing role."""

from __future__ import annotations

from collections import defaultdict

from jobs.restore.access_check.live import read_policies
from jobs.restore.access_check.model import Policy
from jobs.restore.access_check.recorded import parse_policy
from jobs.restore.refresh import counterparts
from jobs.restore.refresh.access import Notes, TargetAccess
from jobs.runtime.interface import JobFailed
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.database_settings import PUBLIC
from pgbr.postgres.dumpfiles.archive.toc import Toc
from pgbr.util.text import format_names

ALTER = "To change the roles, use ALTER POLICY in the target."
CREATE = "Run CREATE POLICY name ON table TO role in the target, and the next refresh fills in the rest."


class TargetPolicies:
    """The roles of the policies in the database of `session`."""

    def __init__(self, session: Session, toc: Toc, access: TargetAccess, notes: Notes) -> None:
        self._toc, self._access, self._notes = toc, access, notes
        self._roles = {(policy.table, policy.name): policy.roles for policy in read_policies(session)}
        self._used = access.grantees().union([PUBLIC], *self._roles.values())
        self._source = _source_policies(toc)
        candidates: dict[str, set[str]] = defaultdict(set)
        for policy in self._source.values():
            if own := self._roles.get((policy.table, policy.name)):
                for role in policy.roles - {PUBLIC}:
                    candidates[role] |= {role} if role in own else own - policy.roles - {PUBLIC}
        self.counterparts = access.counterparts | counterparts.choose(candidates)

    def create(self, session: Session) -> None:
        """Create the archive's policies and their comments. This changes the session's string syntax."""
        created = set()
        for entry in self._toc.entries:
            if policy := self._source.get(entry.dump_id):
                if roles := self.choose_roles(policy):
                    session.execute(policy._replace(roles=roles).statement.encode())
                    created.add(entry.dump_id)
            elif entry.kind == "STDSTRINGS" or (entry.kind == "COMMENT" and created & set(entry.depends_on)):
                session.execute(entry.definition.encode())

    def choose_roles(self, policy: Policy) -> frozenset[str]:
        """Return the target's roles for a policy of the source, and note any doubt."""
        source = policy.roles
        mapped = frozenset(self.counterparts.get(role, role) for role in source)
        own = self._roles.get((policy.table, policy.name))
        roles = own or mapped & {PUBLIC, *self._access.roles}
        if not roles:
            title = f"The server lacks {_format_roles(source)}, so these policies were not created"
            self._notes[title, CREATE].append(str(policy))
        elif roles != source and own != mapped:
            title = f"These policies apply to {_format_roles(roles)} instead of {_format_roles(source)}"
            self._notes[title, ALTER].append(str(policy))
        elif unused := roles - self._used:
            title = f"These new policies name {_format_roles(unused)}, which had no privileges in the target"
            self._notes[title, ALTER].append(str(policy))
        return roles


def _source_policies(toc: Toc) -> dict[int, Policy]:
    """Return an archive's policies by their dump IDs."""
    policies = {}
    for entry in toc.entries:
        if entry.kind != "POLICY":
            continue
        policy = parse_policy(entry.definition)
        if policy is None:
            raise JobFailed(f"The backup's policy {entry.name} is not in the form that pg_dump writes.")
        policies[entry.dump_id] = policy
    return policies


def _format_roles(roles: frozenset[str]) -> str:
    return format_names(role or "PUBLIC" for role in roles)
