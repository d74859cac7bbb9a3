"""Recognize the statements of pg_dump's scripts that a database's owner can run without other privileges.

Any statement that is not listed counts as privileged. Extensions and the objects in `superuser` are judged
separately.
"""

from __future__ import annotations

import re

_ORDINARY = re.compile(
    rb"SET (?:\w+_timeout|client_\w+|standard_conforming_strings|check_function_bodies|xmloption|row_security"
    rb"|search_path|default_table_access_method|default_with_oids) |SET default_tablespace = ''"
    rb"|SELECT pg_catalog\.(?:set_config\('search_path'|setval|lo_create|lo_open|lowrite|lo_close)"
    rb"|(?:CREATE|ALTER|DROP) (?:OR REPLACE |UNLOGGED |UNIQUE |MATERIALIZED |CONSTRAINT )?"
    rb"(?:TABLE|SEQUENCE|INDEX|VIEW|SCHEMA|EXTENSION|TYPE|DOMAIN|FUNCTION|PROCEDURE|AGGREGATE|TRIGGER|RULE"
    rb"|POLICY|STATISTICS|COLLATION|TEXT SEARCH|PUBLICATION) "
    rb"|(?:GRANT|REVOKE) [^\n]* ON (?:TABLE|SEQUENCE|SCHEMA) (?!pg_catalog)"
    rb"|COMMENT ON |REFRESH |BEGIN|COMMIT"
)
_EXCEPTIONS = re.compile(
    rb"DISABLE TRIGGER ALL"
    rb"|FORCE ROW LEVEL SECURITY"  # The owner then cannot fill a materialized view from the table.
    rb"|\n    SET (?!search_path )"  # A function's setting may be reserved for superusers.
    rb'|(?:ON|DROP) SCHEMA (?:IF EXISTS )?"?public\b'  # Before version 15, a superuser owns it.
)


def is_unprivileged(statement: bytes) -> bool:
    if statement.startswith((b"COPY ", b"INSERT ")):
        return True
    return bool(_ORDINARY.match(statement)) and not _EXCEPTIONS.search(statement)
