"""The differences from the source that the manual states or that the job announces."""

from __future__ import annotations

import re
from collections.abc import Sequence
from enum import Enum

COMMENT = re.compile(r"definition \w+: (--.*)?$")  # pg_dump's heading of a statement


def without_reordered_grants(faults: Sequence[str]) -> list[str]:
    """Leave out the grants that only changed their place in the dump."""
    moved = set()
    for fault in faults:
        added = fault.replace("definition missing: GRANT ", "definition added: GRANT ")
        if added != fault and added in faults:
            moved |= {fault, added}
    return [fault for fault in faults if fault not in moved]


class Limit(Enum):
    """A pattern for the judge's faults, and one for the warning that must announce them, if any."""

    SUPERUSER_OWNER = (
        r"missing: ALTER .* OWNER TO postgres;|added: ALTER .* OWNER TO (customer|api_owner);",
        "",
    )
    # A table that the target lacks goes to the database's owner, whose grants then merge with its ownership.
    DATABASE_OWNER = r"\w+: (ALTER TABLE .* OWNER TO (postgres|sensors)|GRANT .* TO sensors);", ""
    EVENT_TRIGGER = r"missing: (\w+ EVENT TRIGGER| +EXECUTE FUNCTION)", "Skipped .* event trigger"
    # The analyst's grants come from the owner, so the steward can no longer revoke them.
    GRANTOR = r"missing: (RE)?SET SESSION AUTHORIZATION|\w+: GRANT .* TO analyst;|steward: REVOKE", ""
    DEFAULT_PRIVILEGES = r"missing: ALTER DEFAULT PRIVILEGES", ""
    # The access check's statement grants only what PUBLIC lacks.
    PUBLIC_SCHEMA = r"missing: GRANT ALL ON SCHEMA public|added: GRANT CREATE ON SCHEMA public", "lost access"
    # A database that was created beforehand keeps its owner, and the access check grants what that loses.
    PREPARED_OWNER = r"\w+: ALTER DATABASE live OWNER TO|added: GRANT CREATE ON DATABASE", "lost access"
    ROLE_SETTING = r"authenticator: SHOW pgrst.db_anon_role", "pgrst.db_anon_role .* could not be restored"
    PRODUCTION_GRANTS = r"added: GRANT .* TO prod_", ""
    OWN_PUBLICATION = r"missing: ALTER PUBLICATION .* ADD TABLE|capture: .*pg_publication_tables.* gave 2", ""
    INACTIVE_JOBS = r"janitor: .* WHERE active .* gave None", "deactivated 1 pg_cron job"
    LARGE_OBJECT_OWNERS = r"\w+: large object|(uploader|scanner): .* large object", "have several owners"
    # This role could dump only while the table with row security was missing. Its kept rows stay hidden.
    HIDDEN_KEPT_ROWS = r'Undo, dump fails: pg_read_all_data: .* policy for table "pgbr_undo_\w+_notes"', ""
    # A script has no locale and no owner of the database. One without owners gives everything to one role.
    DEFAULT_LOCALE = r"\w+: CREATE DATABASE live ", ""
    UNKNOWN_DATABASE_OWNER = r"\w+: ALTER DATABASE live OWNER TO", ""
    ASSIGNED_DATABASE = (
        r"\w+: ALTER DATABASE live OWNER TO|missing: GRANT ALL ON DATABASE live TO helpdesk",
        "",
    )
    ONE_OWNER = LARGE_OBJECT_OWNERS[0], ""

    def __init__(self, difference: str, warning: str) -> None:
        self.difference = re.compile(rf"\w+ (?:{difference})")
        self.warning = re.compile(warning)

    def other_faults(self, faults: Sequence[str], warnings: Sequence[str]) -> list[str]:
        """Return the faults that this limit does not explain. It is a fault if it explains none."""
        others = [fault for fault in faults if not self.difference.match(fault)]
        if len(others) == len(faults):
            others.append(f"The limit {self.name} does not apply.")
        if not self.warning.search("\n".join(warnings)):
            others.append(f"No warning announces the limit {self.name}.")
        return [fault for fault in others if not COMMENT.match(fault)]
