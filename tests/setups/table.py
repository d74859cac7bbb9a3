"""The table of set-ups. To add one, write `sql/NAME.sql` and add a row to one of the lists."""

from __future__ import annotations

from functools import partial

from psycopg.errors import CheckViolation, InsufficientPrivilege, UndefinedObject, UniqueViolation

from tests.add_ons import private_server
from tests.extension_servers import pg_cron_server, timescaledb_imitation_server
from tests.setups.advice import Advice
from tests.setups.judges import Query
from tests.setups.limits import Limit
from tests.setups.row import (
    CREATED_BEFOREHAND,
    ELSEWHERE,
    EXTENDED,
    MANAGED,
    REFRESHES,
    USUAL,
    WHOLE_DATABASE,
    Operation,
    Setup,
)

EMPTY, WORKING, OUTDATED = Operation.EMPTY_STAGING, Operation.WORKING_STAGING, Operation.OUTDATED_STAGING
# Without its only table, a staging database does not show which of its roles need a grant.
WITH_ONE_TABLE = USUAL - {OUTDATED}

ROLES = Setup(
    "roles",
    [
        Query("web", "INSERT INTO orders (note) VALUES ('new') RETURNING id", 101),
        Query("web", "DROP TABLE orders", InsufficientPrivilege),
        Query("migrator", "ALTER TABLE orders ADD paid bool; CREATE SCHEMA next", None),
        Query("direct", "SELECT count(*) FROM orders", 100),
        Query(
            "direct", "SELECT current_setting('statement_timeout') || current_setting('work_mem')", "30s8MB"
        ),
        Query("direct", "DELETE FROM orders", InsufficientPrivilege),
        Query("bi", "SELECT count(*) || current_setting('app.tenant') FROM orders", "100x"),
    ],
    tables=["app.orders"],
    reader="reader",
    operations=EXTENDED - {OUTDATED},
    needs_superuser=True,
    advice={Advice.SETTINGS: MANAGED},
    limits={Limit.DEFAULT_PRIVILEGES: {EMPTY}},
    access_warnings=MANAGED,
)

ACCESS = [
    ROLES,
    Setup(
        "helpdesk",
        [
            Query("helpdesk", "INSERT INTO replies (ticket) VALUES (1) RETURNING id", 3),
            Query("helpdesk", "ALTER TABLE tickets ADD due date; ALTER TABLE replies ADD body text", None),
            Query("helpdesk", "ALTER TYPE urgency ADD VALUE 'top'; CREATE TABLE tags ()", None),
            Query("portal", "SELECT string_agg(subject, ', ') FROM tickets", "Printer"),
            Query("portal", "SELECT activity()", "helpdesk 2"),
            Query("portal", "SELECT id FROM replies", InsufficientPrivilege),
        ],
        tables=["replies"],
        limits={Limit.SUPERUSER_OWNER: MANAGED, Limit.PUBLIC_SCHEMA: {EMPTY}},
        access_warnings={EMPTY},
    ),
    Setup(
        "supabase",
        [
            Query("customer", "SELECT amount FROM salaries", 1),
            Query("authenticator", "SET ROLE anon; SELECT amount FROM salaries", InsufficientPrivilege),
            Query("authenticator", "SET ROLE anon; SELECT count(*) FROM profiles", 0),
            Query(
                "authenticator",
                "SET ROLE authenticated; SET request.sub = '00000000-0000-0000-0000-000000000001';"
                "SELECT name FROM profiles",
                "Ada",
            ),
        ],
        tables=["salaries"],
        database="postgres",
        provider="supabase_provider",
        reader="customer",
        restorer="customer",
        schema="public",
        operations=USUAL
        - MANAGED
        - REFRESHES
        - {Operation.NEW, Operation.REPLACE, Operation.PARALLEL_RESTORE, Operation.PARALLEL_MIGRATION}
        | {Operation.CLEAN},
        gaps="extensions|auth|uuid-ossp|profiles.own|profiles_user_id_fkey",
    ),
    Setup(
        "postgrest",
        [
            Query("authenticator", "SELECT title FROM api.notes", InsufficientPrivilege),
            Query("authenticator", "SHOW pgrst.db_anon_role", "visitor"),
            Query("authenticator", "SHOW pgrst.db_schemas", 'api, "Second API"'),
            Query("authenticator", "SET ROLE visitor; SELECT count(title) FROM api.notes", 2),
            Query("authenticator", "SET ROLE visitor; SELECT body FROM api.notes", InsufficientPrivilege),
            Query("authenticator", "SET ROLE visitor; SELECT api.total()", InsufficientPrivilege),
            Query("authenticator", "SET ROLE alice; SELECT string_agg(body, '') FROM api.notes", "a"),
            Query(
                "authenticator", "SET ROLE alice; INSERT INTO api.notes DEFAULT VALUES; SELECT api.total()", 3
            ),
            Query(
                "authenticator",
                "SELECT rolconfig[1] FROM pg_roles WHERE rolname = 'visitor'",
                "statement_timeout=3s",
            ),
        ],
        tables=["api.notes"],
        gaps="event trigger",
        operations=WITH_ONE_TABLE | {Operation.PREPARED},
        needs_superuser=True,
        advice={Advice.OPEN_TO_ALL: CREATED_BEFOREHAND, Advice.SETTINGS: MANAGED},
        limits={
            Limit.SUPERUSER_OWNER: MANAGED | {EMPTY},
            Limit.DEFAULT_PRIVILEGES: {EMPTY},
            Limit.EVENT_TRIGGER: MANAGED,
            Limit.ROLE_SETTING: MANAGED,
            Limit.HIDDEN_KEPT_ROWS: {Operation.DROPPED_TABLE},
        },
    ),
    Setup(
        "delegated_grants",
        [
            Query("analyst", "SELECT * FROM revenue", 30),
            Query("analyst", "UPDATE invoices SET note = 'paid' WHERE id = 1 RETURNING note", "paid"),
            Query("analyst", "SELECT amount FROM invoices", InsufficientPrivilege),
            Query(
                "steward",
                "REVOKE ALL ON revenue FROM analyst;"
                "SELECT has_table_privilege('analyst', 'revenue', 'SELECT')",
                False,
            ),
        ],
        tables=["invoices"],
        operations=WITH_ONE_TABLE | {Operation.PREPARED},
        advice={Advice.OPEN_TO_ALL: CREATED_BEFOREHAND},
        limits={Limit.GRANTOR: MANAGED | REFRESHES},
    ),
    Setup(
        "tenants",
        [
            Query("saas", "SET app.tenant = 'acme'; SELECT count(*) FROM tasks", 2),
            Query(
                "saas",
                "SET app.tenant = 'acme'; INSERT INTO tasks VALUES ('zenith', 1)",
                InsufficientPrivilege,
            ),
            Query("saas", "SELECT count(*) FROM tasks", UndefinedObject),
            Query("reader", "SELECT count(*) FROM tasks", 3),
        ],
        tables=["tasks"],
        reader="reader",
        restorer="saas",
        advice={Advice.SERVER_RIGHTS: MANAGED},
        access_warnings=MANAGED,
        operations=USUAL | {Operation.EMPTIED_TABLE},
    ),
    Setup(
        "large_objects",
        [
            Query("uploader", "SELECT lo_get(content) FROM attachments WHERE name = 'private'", b"secret"),
            Query("uploader", "DELETE FROM attachments; SELECT count(*) FROM pg_largeobject_metadata", 1),
            Query("viewer", "SELECT lo_get(content) FROM attachments WHERE name = 'shared'", b"hello"),
            Query(
                "viewer",
                "SELECT lo_get(content) FROM attachments WHERE name = 'private'",
                InsufficientPrivilege,
            ),
            Query("scanner", "SELECT lo_get(70003)", b"scan"),
        ],
        tables=["attachments"],
        needs_superuser=True,
        limits={Limit.LARGE_OBJECT_OWNERS: {EMPTY}},
        operations=WITH_ONE_TABLE | {Operation.EMPTIED_TABLE},
    ),
]

SCHEMAS = [
    Setup(
        "children",
        [
            Query("monitor", "SELECT count(*) FROM events", 400),
            Query("monitor", "SELECT count(*) FROM history", 100),
        ],
        tables=["events", "history"],
        reader="monitor",
        restorer="monitor",
        advice={Advice.PASSWORDS: ELSEWHERE},
        operations=USUAL | {Operation.EMPTIED_TABLE, Operation.TABLE_BACKUP},
    ),
    Setup(
        "mastodon",
        [
            Query("mastodon", "INSERT INTO statuses (body) VALUES ('third') RETURNING id % 65536", 3),
            Query("mastodon", "INSERT INTO accounts (name) VALUES ('bob') RETURNING id % 65536", 3),
            Query(
                "mastodon", "REFRESH MATERIALIZED VIEW CONCURRENTLY threads; SELECT replies FROM threads", 1
            ),
        ],
        tables=["statuses", "accounts"],
        reader="mastodon",
        restorer="mastodon",
        advice={Advice.PASSWORDS: ELSEWHERE},
    ),
    Setup(
        "publication",
        [
            Query("workflows", "UPDATE runs SET state = 'done' WHERE attempt = 2 RETURNING token", "b"),
            Query("workflows", "DELETE FROM outbox RETURNING message", "started"),
            Query("capture", "SELECT count(*) FROM pg_publication_tables, runs", 4),
            Query("capture", "SELECT rolreplication FROM pg_roles WHERE rolname = current_user", True),
        ],
        tables=["runs"],
        reader="workflows",
        restorer="workflows",
        advice={Advice.PASSWORDS: ELSEWHERE, Advice.SERVER_RIGHTS: MANAGED},
        limits={Limit.PRODUCTION_GRANTS: {OUTDATED}, Limit.OWN_PUBLICATION: {OUTDATED}},
        access_warnings={OUTDATED},
    ),
    Setup(
        "search_path",
        [Query("directory", "SELECT papers FROM ranking WHERE project = 'a'", 2)],
        tables=["citations"],
        server=partial(private_server, 16, is_fixed=True),  # Later versions reject its materialized view.
        reader="directory",
        restorer="directory",
        drill_error="distinct_citations",
        refresh_error="distinct_citations",
        advice={Advice.PASSWORDS: ELSEWHERE, Advice.TWO_STEPS: WHOLE_DATABASE},
    ),
    Setup(
        "lookup_check",
        [
            Query(
                "naturalist", "INSERT INTO sightings VALUES ('wolf', 1); SELECT count(*) FROM sightings", 3
            ),
            Query("naturalist", "INSERT INTO sightings VALUES ('wolf', 2)", CheckViolation),
        ],
        tables=["sightings"],
        reader="naturalist",
        restorer="naturalist",
        drill_error="known_habitat",
        refresh_error="known_habitat",
        advice={Advice.PASSWORDS: ELSEWHERE, Advice.TWO_STEPS: WHOLE_DATABASE},
    ),
]

EXTENSIONS = [
    Setup(
        "locale",
        [
            Query("kasse", "SELECT string_agg(up, ' ' ORDER BY name) FROM people", "APFEL ÄRGER ÜBER ZEBRA"),
            Query("kasse", "SELECT price::text FROM people WHERE id = 1", "1.234,56 €"),
            Query("kasse", "INSERT INTO people (id, name) VALUES (5, 'ÜBER')", UniqueViolation),
        ],
        tables=["people"],
        server=partial(private_server, 17, locales=["de_DE.UTF-8"]),
    ),
    Setup(
        "vector",
        [
            Query(
                "search",
                "SET enable_seqscan = off; SELECT id FROM docs ORDER BY embedding <-> '[1,1,1]' LIMIT 1",
                1,
            )
        ],
        tables=["docs"],
        server=partial(private_server, 17, "pgvector"),
        preinstalled="CREATE EXTENSION vector",
        limits={Limit.PREPARED_OWNER: MANAGED, Limit.PUBLIC_SCHEMA: MANAGED},
        access_warnings=MANAGED,
        needs_superuser=True,
    ),
    Setup(
        "pg_cron",
        [
            Query("janitor", "SELECT count(*) FROM sessions", 50),
            Query(
                "janitor",
                "SELECT concat_ws(', ', jobid, jobname, schedule, command, database, username) FROM cron.job "
                "WHERE active AND nodeport = inet_server_port()",
                "1, leap day, 0 3 29 2 *, VACUUM sessions, live, janitor",
            ),
        ],
        tables=["sessions"],
        server=partial(pg_cron_server, "live"),
        needs_superuser=True,
        # The managed preset skips this extension, and says so.
        operations=USUAL - MANAGED - {Operation.NEW},
        limits={
            Limit.INACTIVE_JOBS: REFRESHES | {Operation.PARALLEL_RESTORE},
            Limit.PRODUCTION_GRANTS: {OUTDATED},
        },
        access_warnings={WORKING, OUTDATED},
        access_stops={WORKING, OUTDATED},
        server_state=["cron.job"],
        gaps="cron",
        advice={Advice.INACTIVE_JOBS: ELSEWHERE},
    ),
    Setup(
        "timescaledb",
        [
            Query("sensors", "SELECT sum(value) FROM metrics", 820),
            Query("sensors", "INSERT INTO metrics VALUES (41, 1); SELECT count(*) FROM ONLY metrics", 0),
        ],
        tables=["metrics"],
        server=timescaledb_imitation_server,
        needs_superuser=True,
        server_state=[
            "_timescaledb_catalog.imitated_workers",
            "_timescaledb_catalog.imitated_workers_id_seq",
        ],
        # The check refuses to restore a single hypertable.
        operations=WITH_ONE_TABLE - {Operation.DROPPED_TABLE} | {Operation.PREPARED},
        managed_error="cannot create .* extension timescaledb",
        limits={Limit.DATABASE_OWNER: {EMPTY}},
        access_warnings={WORKING},
        access_stops={WORKING},
        gaps="timescaledb|trigger public.metrics.route",
    ),
    Setup(
        "odoo",
        [Query("odoo", "SELECT name FROM partners WHERE unaccent(name) ILIKE '%helene%'", "Hélène")],
        tables=["partners"],
        reader="odoo",
        drill_error="IMMUTABLE",
        refresh_error="IMMUTABLE",
        advice={Advice.PASSWORDS: ELSEWHERE, Advice.TWO_STEPS: WHOLE_DATABASE},
    ),
    Setup(
        "foreign_tables",
        [
            Query("reports", "SELECT sum(amount) FROM stock", 60),
            Query("reports", "SELECT sum(amount) FROM inventory", 30),
        ],
        tables=["items"],
        # The managed preset skips this extension, and says so.
        operations=USUAL - MANAGED,
        refresh_error="user mapping not found",
        needs_superuser=True,
        reader="reader",
        gaps="postgres_fdw|warehouse|stock|inventory",
        advice={Advice.TWO_STEPS: WHOLE_DATABASE},
    ),
]
