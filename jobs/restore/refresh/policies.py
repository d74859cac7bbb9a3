"""Create the source's policies for the target's roles. pg_restore would fail for a missing role."""

from __future__ import annotations

import re
from collections import defaultdict

from jobs.pgtools.archive.entry import Entry
from jobs.pgtools.archive.grants import parse_grantees
from jobs.pgtools.archive.toc import Toc
from jobs.restore.refresh import counterparts
from jobs.restore.refresh.access import Notes, TargetAccess
from jobs.restore.target.sessions import Session
from jobs.util.text import format_names, quote_identifier

PUBLIC = "public"  # No role can have this name, and it means PUBLIC even in quotes.
POLICIES = "SELECT schemaname::text, tablename || ' ' || policyname, roles::text[] FROM pg_policies"
NAME = r'(?:"[^"]*"|[^\s",;])+'
HEAD = re.compile(
    rf"(CREATE POLICY ({NAME} ON {NAME}(?: AS RESTRICTIVE)?)(?: FOR \w+)?)(?: TO {NAME}(?:, {NAME})*)?"
)
ALTER = "To change the roles, use ALTER POLICY in the target."
CREATE = "Run CREATE POLICY name ON table TO role in the target, and the next refresh fills in the rest."


class TargetPolicies:
    """The roles of the policies in the database of `session`."""

    def __init__(self, session: Session, toc: Toc, access: TargetAccess, notes: Notes) -> None:
        self._toc, self._access, self._notes = toc, access, notes
        self._roles = {(schema, name): set(roles) for schema, name, roles in session.execute(POLICIES)}
        self._used = access.grantees().union([PUBLIC], *self._roles.values())
        candidates: dict[str, set[str]] = defaultdict(set)
        for entry in toc.entries:
            if entry.kind == "POLICY" and (own := self._roles.get((entry.schema, entry.name))):
                source = parse_grantees(entry.kind, entry.definition)
                for role in source:
                    candidates[role] |= {role} if role in own else own - source - {PUBLIC}
        self.counterparts = access.counterparts | counterparts.choose(candidates)

    def create(self, session: Session) -> None:
        """Create the archive's policies and their comments. This changes the session's string syntax."""
        created = set()
        for entry in self._toc.entries:
            if entry.kind == "POLICY":
                _, head, label, rest = HEAD.split(entry.definition, maxsplit=1)
                source = parse_grantees(entry.kind, entry.definition) or {PUBLIC}
                if roles := self.choose_roles(entry, label, source):
                    names = ", ".join(map(quote_identifier, sorted(roles)))
                    session.execute(f"{head} TO {names}{rest}".encode())
                    created.add(entry.dump_id)
            elif entry.kind == "STDSTRINGS" or (entry.kind == "COMMENT" and created & set(entry.depends_on)):
                session.execute(entry.definition.encode())

    def choose_roles(self, entry: Entry, label: str, source: set[str]) -> set[str]:
        """Return the roles for a policy that names the roles `source`, and note any doubt."""
        mapped = {self.counterparts.get(role, role) for role in source}
        own = self._roles.get((entry.schema, entry.name))
        roles = own or mapped & {PUBLIC, *self._access.roles}
        if not roles:
            title = f"The server lacks {format_names(source)}, so these policies were not created"
            self._notes[title, CREATE].append(label)
        elif roles != source and own != mapped:
            title = f"These policies apply to {format_names(roles)} instead of {format_names(source)}"
            self._notes[title, ALTER].append(label)
        elif unused := roles - self._used:
            title = f"These new policies name {format_names(unused)}, which had no privileges in the target"
            self._notes[title, ALTER].append(label)
        return roles
