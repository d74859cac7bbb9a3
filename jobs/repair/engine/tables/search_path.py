"""Advice for the application's functions that use a name without its schema.

pgbr's search_path stays empty, because another role could otherwise make it call a function of their own.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager

from jobs.repair.engine.tables.errors import NameNotFound, without_values
from jobs.runtime.interface import JobFailed
from pgbr.postgres.client.connection.session import Session, read_rows

QUOTED = re.compile('["«»] ?(.+?) ?["«»]')  # as in the server's messages in any language
WORD = re.compile(r"[^\s(),]+")
# An error's context has the signature of a PL/pgSQL function, and only the quoted name of any other.
# The advised path starts with that of the function's owner and that of pgbr's role, so that names keep their
# meaning. The function's schema follows, and the schema with the missing name if there is only one.
ALTER_FUNCTIONS = """
WITH named (schema) AS (
    SELECT pronamespace FROM pg_proc WHERE proname = ANY (%(words)s)
    UNION SELECT relnamespace FROM pg_class WHERE relname = ANY (%(words)s)
    UNION SELECT typnamespace FROM pg_type WHERE typname = ANY (%(words)s)
    UNION SELECT oprnamespace FROM pg_operator WHERE oprname = ANY (%(words)s)
    EXCEPT SELECT oid FROM pg_namespace WHERE nspname ^@ 'pg_' OR nspname = 'information_schema'
)
SELECT format('ALTER FUNCTION %%s SET search_path = %%s, pg_temp;', p.oid::regprocedure, (
    SELECT string_agg(quote_ident(nspname), ', ' ORDER BY owners_place, own_place, n.oid <> p.pronamespace)
    FROM pg_namespace n, array_position(owners.path, quote_ident(nspname)) AS owners_place,
        array_position(current_setting('pgbr.shown')::name[], nspname) AS own_place
    WHERE NOT nspname ^@ 'pg_' AND (COALESCE(owners_place, own_place) IS NOT NULL OR n.oid = p.pronamespace
        OR ARRAY[n.oid] = ARRAY(TABLE named))))
FROM pg_proc p JOIN pg_language l ON l.oid = prolang LEFT JOIN LATERAL (
    SELECT string_to_array(substring(setting FROM '=(.*)'), ', ') AS path
    FROM pg_db_role_setting, unnest(setconfig) AS setting
    WHERE setrole = proowner AND setting ^@ 'search_path='
    AND setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = current_database()))
    ORDER BY setdatabase DESC LIMIT 1) AS owners ON true
WHERE prokind = 'f' AND pronamespace <> 'pg_catalog'::regnamespace
AND NOT EXISTS (SELECT FROM unnest(proconfig) AS setting WHERE setting ^@ 'search_path=')
AND CASE lanname WHEN 'plpgsql' THEN strpos(%(context)s, ' ' || p.oid::regprocedure::text) > 0
    ELSE proname = ANY (%(functions)s) END
ORDER BY 1
"""


@contextmanager
def explaining_errors(session: Session) -> Iterator[None]:
    """Act as `without_values`, and advise a path for a function that lacks one. That ends the transaction."""
    try:
        with without_values():
            yield
    except NameNotFound as failure:
        session.execute("ROLLBACK")
        values = {
            "words": [*QUOTED.findall(failure.reason), *WORD.findall(failure.reason)],
            "functions": QUOTED.findall(failure.context),
            "context": failure.context,
        }
        statements = [statement for (statement,) in read_rows(session, ALTER_FUNCTIONS, values)]
        if not statements:
            raise
        raise JobFailed(
            f"{failure} A function of the database probably uses that name without its schema, and pgbr runs "
            f"with an empty search_path. As the function's owner, run `{' '.join(statements)}` and try "
            "again. This also affects the application's calls, so check that the path has all their schemas."
        ) from None
