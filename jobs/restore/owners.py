"""Give restored objects their owners after the load, so that a refused assignment cannot fail the restore."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Callable, Set

import psycopg

from jobs.runtime.errors import first_line
from jobs.runtime.steps_left import StepLeft
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.dumpfiles.archive.entry import PYTHON_CODECS, Entry
from pgbr.postgres.dumpfiles.archive.toc import Toc
from pgbr.postgres.dumpfiles.script.superuser import UNDEFINED
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.postgres.restore.privileges import privilege_statements
from pgbr.postgres.restore.scope import restore_scope
from pgbr.util.text import pluralize, quote_identifier, unquote_identifier

MAX_SHOWN = 10
NAME = r'(?:"[^"]*+")++|[^\s".,(;]++'
KIND = r"(?!DATABASE |TABLESPACE )(?:[A-Z]+ ){1,3}?"  # Those two are outside of the restored database.
OBJECT = rf"{KIND}(?P<object>(?:(?P<schema>{NAME})\.)?(?:{NAME})(?: ?\(.*\)| USING \S+)?)"
OWNER_CHANGE = re.compile(rf"ALTER {OBJECT}\s+OWNER TO (?P<role>{NAME})", re.IGNORECASE)
PRIVILEGE = re.compile(rf"(?:GRANT|REVOKE) (?>.*? ON ){OBJECT} (?:TO|FROM) (?P<role>{NAME})[A-Z ]*")
# The connecting role must inherit from an owner, or it could no longer read or back up the objects.
USABLE_OWNER = """
SELECT pg_catalog.has_schema_privilege(r.oid, n.oid, 'CREATE') IS FALSE
FROM pg_catalog.pg_roles r LEFT JOIN pg_catalog.pg_namespace n ON n.nspname = %s
WHERE r.rolname = %s AND r.rolname <> current_user AND pg_catalog.pg_has_role(r.oid, 'USAGE')
"""
LARGE_OBJECTS = "SELECT oid FROM pg_catalog.pg_largeobject_metadata"


class Owners:
    """The owners that one dump gives its objects. The pre-flight check reports the unusable ones."""

    def __init__(self, flags: RestoreFlags, mode: str, check: Callable[[], None]) -> None:
        self._flags, self._mode, self._check = flags, mode, check
        self._search_path = "RESET search_path"
        self._changes: list[tuple[str, re.Match[str]]] = []
        self._privileges: dict[tuple[str, str], list[str]] = defaultdict(list)  # by object and grantee

    def read_statement(
        self, session: Session, then: Callable[[bytes], bytes | None], text: bytes
    ) -> bytes | None:
        """Note a statement of the script that `session` is loading, and pass it on to `then`."""
        encoding = session.pgconn.parameter_status(b"client_encoding") or b""
        self._add_statement(text.decode(PYTHON_CODECS.get(encoding.decode(), "utf-8"), "replace").rstrip(";"))
        return then(text)

    def _add_statement(self, text: str) -> None:
        if text.startswith("SET search_path"):  # Before version 10.3, pg_dump did not qualify names.
            self._search_path = text
        elif found := OWNER_CHANGE.fullmatch(text):
            self._changes.append((self._search_path, found))
        elif self._flags.restores_privileges and (found := PRIVILEGE.fullmatch(text)):
            self._privileges[found["object"], unquote_identifier(found["role"])].append(text)

    def assign(self, session: Session, toc: Toc | None, skipped: Set[int]) -> list[str]:
        """Assign the objects of the script that was read, or of an archive. Return warnings."""
        warnings = []
        session.execute("SET default_transaction_read_only = off")  # A script may have enabled it.
        entries = restore_scope(toc, self._flags, self._mode).toc.entries if toc else ()
        for entry in entries:
            if entry.dump_id not in skipped or entry.kind == "ACL":
                self._add_entry(entry)
        blobs = [entry for entry in entries if entry.kind == "BLOB"]
        if any(entry.folded for entry in blobs):  # Their OIDs are not known.
            if self._mode == "existing" or len({entry.owner for entry in blobs}) > 1:
                warnings.append("Some large objects lost their owners. Assign them with ALTER LARGE OBJECT.")
            else:
                for (oid,) in session.execute(LARGE_OBJECTS):
                    self._add_object(f"LARGE OBJECT {oid}", blobs[0])
        refused = []
        for search_path, change in self._changes:
            try:
                self._change_owner(session, search_path, change)
            except psycopg.Error as error:
                if session.closed:
                    raise
                if error.sqlstate not in UNDEFINED:  # Otherwise the object was not restored.
                    refused.append(f"{change[0]};")
                    reason = first_line(error)
            self._check()
        if refused:
            warnings.append(
                f"The owner of {pluralize(len(refused), 'object')} could not be restored: {reason}. Fix the "
                f"cause, and run for each a statement such as: {' '.join(refused[-MAX_SHOWN:])}"
            )
        return list(map(StepLeft, warnings))

    def _add_entry(self, entry: Entry) -> None:
        if entry.kind == "ACL":
            for statement in privilege_statements(entry):
                self._add_statement(statement.decode())
        elif entry.kind in ("BLOB", "BLOB METADATA"):
            for oid in re.findall(r"\d+", entry.definition):
                self._add_object(f"LARGE OBJECT {oid}", entry)
        elif (entry.kind, entry.name) == ("SCHEMA", "public"):  # It has no DROP statement.
            self._add_object("SCHEMA public", entry)
        elif entry.owned:
            self._add_object(entry.drop.removeprefix("DROP ").rstrip(";\n"), entry)

    def _add_object(self, kind_and_name: str, entry: Entry) -> None:
        self._add_statement(f"ALTER {kind_and_name} OWNER TO {quote_identifier(entry.owner)}")

    def _change_owner(self, session: Session, search_path: str, change: re.Match[str]) -> None:
        schema = unquote_identifier(change["schema"] or "")
        owner = unquote_identifier(change["role"])
        usable = session.execute(USABLE_OWNER, [schema, owner]).fetchone()
        if usable is None:
            return
        statements, lacks_create = [change[0]], usable[0]
        if lacks_create:  # A new owner needs it, but only within this transaction.
            create, role = f"CREATE ON SCHEMA {quote_identifier(schema)}", quote_identifier(owner)
            statements = [f"GRANT {create} TO {role}", change[0], f"REVOKE {create} FROM {role}"]
        for grantee in (owner, session.info.user):  # The change merges the privileges of these two.
            statements += self._privileges.get((change["object"], grantee), [])
        session.execute("; ".join([search_path, *statements]).encode())
