"""Restores and migrations of superuser-only objects by a role that only has CREATEDB."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

import pytest
from django.db.models.functions import Now

from dashboard.pages.common.option_labels import with_labels
from dashboard.wiring.handlers import KindProcessor
from jobs.models import BackupJob, RestoreJob
from jobs.queue.claim import claim
from jobs.target import superuser
from jobs.worker.runner import JobRun
from pgbr.postgres.dumpfiles.script.superuser import superuser_object
from pgbr.postgres.restore.options import PRESETS
from tests import servers
from tests.jobs.restore.cli import Cli, Target, findings_text
from tests.jobs.restore.cli import call as call
from tests.jobs.restore.cli import cli as cli
from tests.jobs.restore.conftest import completed, number

pytestmark = pytest.mark.django_db(transaction=True)

MANAGED = "--preset=managed"
ORDERS = "CREATE TABLE orders AS SELECT 1 AS n;"
RESERVED = """
    CREATE SCHEMA extensions;
    CREATE EXTENSION pg_stat_statements SCHEMA extensions;
    GRANT SELECT ON extensions.pg_stat_statements TO app;
    CREATE VIEW slow AS SELECT query FROM extensions.pg_stat_statements;
    CREATE VIEW slowest AS TABLE slow;
    COMMENT ON VIEW slow IS 'needs the extension';
    CREATE MATERIALIZED VIEW seen AS TABLE slow WITH NO DATA;
    CREATE EXTENSION citext;
    CREATE VIEW kept AS SELECT n::text::citext FROM orders;
    CREATE EXTENSION bloom;
    CREATE INDEX blooming ON orders USING bloom (n);
    CREATE FUNCTION noted() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN END';
    CREATE EVENT TRIGGER watch ON sql_drop EXECUTE FUNCTION noted();
    COMMENT ON EVENT TRIGGER watch IS 'audit';
    ALTER EVENT TRIGGER watch DISABLE;
    CREATE PUBLICATION everything FOR ALL TABLES;
    CREATE PUBLICATION by_schema FOR TABLES IN SCHEMA public;
    CREATE PUBLICATION by_table FOR TABLE orders;
    CREATE FOREIGN DATA WRAPPER wrapper;
    CREATE SERVER far FOREIGN DATA WRAPPER wrapper;
    CREATE USER MAPPING FOR PUBLIC SERVER far;
    CREATE FOREIGN TABLE remote (n int DEFAULT 1) SERVER far;
    CREATE FUNCTION handler() RETURNS language_handler LANGUAGE c
        AS '$libdir/plpgsql', 'plpgsql_call_handler';
    CREATE LANGUAGE mine HANDLER handler;
    CREATE FUNCTION tight(int) RETURNS int LANGUAGE sql LEAKPROOF AS 'SELECT 1';
    CREATE CAST (text AS money) WITH INOUT;
    CREATE TYPE mood AS ENUM ('fine');
    CREATE CAST (mood AS int) WITH INOUT;
    CREATE OPERATOR CLASS ops FOR TYPE int USING hash AS OPERATOR 1 =, FUNCTION 1 hashint4(int);
    CREATE ACCESS METHOD pile TYPE TABLE HANDLER heap_tableam_handler;
    CREATE TEXT SEARCH TEMPLATE words (LEXIZE = dsimple_lexize);
    CREATE TYPE base;
    CREATE FUNCTION base_in(cstring) RETURNS base LANGUAGE internal STRICT AS 'textin';
    CREATE FUNCTION base_out(base) RETURNS cstring LANGUAGE internal STRICT AS 'textout';
    CREATE TYPE base (INPUT = base_in, OUTPUT = base_out);
"""
REFUSED = (
    "extension pg_stat_statements", "extension bloom", "event trigger watch", "publication everything",
    "publication by_schema", "foreign data wrapper wrapper", "function public.handler", "language mine",
    "function public.tight", "cast (text AS money)", "operator class public.ops", "access method pile",
    "text search template public.words", "type public.base",
)  # fmt: skip
DEPENDENTS = (
    "view public.slow,", "view public.slowest", "materialized view public.seen", "blooming", "server far",
    "foreign table public.remote",
)  # fmt: skip
KEPT = """
    SELECT to_regclass('kept') IS NOT NULL AND to_regproc('noted') IS NOT NULL
        AND EXISTS (SELECT FROM pg_publication_tables WHERE pubname = 'by_table')
        AND EXISTS (SELECT FROM pg_cast WHERE castsource = 'mood'::regtype)
"""


def source_with(cli: Cli, statements: str) -> Target:
    source = cli.target(ORDERS, user=servers.SUPERUSER)
    source.execute(statements)
    return source


def assert_names(text: str, *names: str) -> None:
    assert [name for name in names if name not in text] == [], text


@pytest.mark.parametrize(
    ("kind", "existing"), [("custom", None), ("plain", None), ("plain", ""), ("migration", "")]
)
def test_managed_preset_skips_and_lists_objects_that_need_a_superuser(
    cli: Cli, kind: str, existing: str | None
) -> None:
    source, target = source_with(cli, RESERVED), cli.target(existing)
    source.execute("CREATE SUBSCRIPTION feed CONNECTION '' PUBLICATION p WITH (connect = false)")
    try:
        given: Target | BackupJob = source if kind == "migration" else cli.backup(source, format=kind)
        without = findings_text(cli.check(given, target, "--no-owner", "--no-privileges"), "warn")
        before = findings_text(cli.check(given, target, MANAGED), "warn")
        warnings = cli.succeeds(given, target, MANAGED)
    finally:
        source.execute("ALTER SUBSCRIPTION feed SET (slot_name = NONE); DROP SUBSCRIPTION feed")

    assert_names(without, *REFUSED[:9], "subscription feed", "`--preset managed`")
    assert "“Preset: Managed cloud, such as RDS or Cloud SQL”" in with_labels(without)
    assert_names(before, *REFUSED[:9], "subscription feed")
    assert "--preset" not in before
    refused, dependents = (warning for warning in warnings if warning.startswith("Skipped"))
    assert_names(refused, *REFUSED, "subscription feed")
    assert_names(dependents, *DEPENDENTS)
    assert "probably" not in str(warnings)
    assert target.rows() == source.rows()
    assert number(target.server, target.name, KEPT)


def test_superuser_only_object_fails_the_restore_early_without_the_managed_preset(cli: Cli) -> None:
    backup, target = cli.backup(source_with(cli, "CREATE PUBLICATION p FOR ALL TABLES")), cli.target("")
    error = cli.fails(backup, target, "--no-owner")
    assert_names(error, "publication p", "`--preset managed`", "The target is unchanged.")
    assert "pg_restore" not in error


def test_privileges_on_a_skipped_extension_are_skipped_with_it(cli: Cli) -> None:
    grants = "GRANT ALL ON orders, pg_buffercache TO PUBLIC; GRANT ALL ON ROUTINE pg_buffercache_pages TO app"
    source, target = source_with(cli, f"CREATE EXTENSION pg_buffercache; {grants}"), cli.target(None)
    cli.succeeds(cli.backup(source), target, "--no-owner", "--skip-superuser-objects")
    assert number(target.server, target.name, "SELECT has_table_privilege('app', 'orders', 'SELECT')")


@pytest.mark.parametrize("format", ["custom", "plain"])
def test_table_that_depends_on_a_skipped_superuser_extension_fails_the_restore(cli: Cli, format: str) -> None:
    tables = "CREATE EXTENSION pg_buffercache; CREATE TABLE pages (page pg_buffercache)"
    backup, target = cli.backup(source_with(cli, tables), format=format), cli.target("")

    error = cli.fails(backup, target, MANAGED)

    assert_names(error, "public.pages", "extension pg_buffercache", "installed in an empty database")
    assert "--mode empty" not in error, "That is the mode of this restore."
    assert "definitions too" not in error
    if format == "custom":
        assert_names(findings_text(cli.check(backup, target, MANAGED), "warn"), "table public.pages")
        cli.succeeds(backup, cli.target(None), MANAGED, "--exclude-table=pages")
    target.execute("CREATE EXTENSION pg_buffercache")
    assert "Skipped" not in str(cli.succeeds(backup, target, MANAGED, "--mode=empty"))
    assert "public.pages" in target.rows()


@pytest.mark.parametrize(
    ("statement", "named"),
    [
        ("GRANT SELECT ON orders TO absent", "absent"),
        ("ALTER TABLE orders OWNER TO absent", "absent"),
        ("CREATE DOMAIN d AS int; ALTER DOMAIN d ADD CHECK (pg_buffercache_pages() IS NULL)", "buffercache"),
    ],
)
def test_skipping_superuser_objects_still_fails_on_a_lost_grant_owner_or_constraint(
    cli: Cli, statement: str, named: str
) -> None:
    script = cli.file(f"CREATE EXTENSION pg_buffercache;\n{ORDERS}\n{statement};\n".encode())
    error = cli.fails(script, cli.target(None), "--skip-superuser-objects")
    assert named in error
    assert ("probably needs" in error) == (named != "absent")


def test_restore_as_superuser_does_not_probe_extensions_with_a_trial_install(
    cli: Cli, monkeypatch: pytest.MonkeyPatch
) -> None:
    source = source_with(cli, "CREATE EXTENSION tcn; CREATE PUBLICATION p FOR ALL TABLES")
    monkeypatch.delattr(superuser, "_is_extension_refused")
    cli.succeeds(cli.backup(source), cli.target(None, user=servers.SUPERUSER))


def test_managed_preset_fails_rather_than_skip_extension_rows_or_table_triggers(cli: Cli) -> None:
    source = source_with(
        cli,
        """CREATE EXTENSION moddatetime;
        CREATE TRIGGER touch BEFORE UPDATE ON orders FOR EACH ROW EXECUTE FUNCTION moddatetime(n);
        CREATE TABLE jobs AS SELECT 1 AS n; ALTER EXTENSION moddatetime ADD TABLE jobs;
        UPDATE pg_extension SET extconfig = ARRAY['jobs'::regclass::oid], extcondition = ARRAY['']
        WHERE extname = 'moddatetime'""",
    )
    error = cli.fails(cli.backup(source), cli.target(None), MANAGED)
    assert_names(error, "table data public.jobs", "trigger public.orders touch", "extension moddatetime")


def test_managed_preset_restores_superuser_objects_that_the_provider_permits(
    cli: Cli, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The role acts as a superuser but does not appear to be one, as with rds_superuser or supautils."""
    source, target = source_with(cli, RESERVED), cli.target(None, user=servers.SUPERUSER)
    monkeypatch.setattr(superuser, "IS_SUPERUSER", "SELECT false")

    assert "Skipped" not in str(cli.succeeds(cli.backup(source), target, MANAGED))

    assert number(target.server, target.name, "SELECT to_regclass('slowest') IS NOT NULL")
    assert number(target.server, target.name, "SELECT array_agg(evtname::text) FROM pg_event_trigger") == [
        "watch"
    ]
    assert number(target.server, target.name, "SELECT count(*) FROM pg_publication") == 3


@pytest.mark.parametrize("format", ["custom", "plain"])
def test_managed_preset_skips_an_extension_that_the_target_does_not_offer(cli: Cli, format: str) -> None:
    rename = "CREATE EXTENSION tcn; UPDATE pg_extension SET extname = 'provider' WHERE extname = 'tcn'"
    backup, target = cli.backup(source_with(cli, rename), format=format), cli.target(None)
    if format == "custom":
        assert "`--preset managed`" in cli.refused(backup, target, "--no-owner")
    assert "extension provider" in str(cli.succeeds(backup, target, MANAGED))


@pytest.mark.parametrize(
    ("statement", "label"),
    [
        ('CREATE FUNCTION "a b"."f"() RETURNS int LANGUAGE "c" AS \'x\'', 'function "a b"."f"'),
        ("create or replace function f() returns int as $$ 1 $$ language plpython3u", "function f"),
        ("CREATE CAST (a AS b) WITHOUT FUNCTION", "cast (a AS b)"),
        ("CREATE SUBSCRIPTION s CONNECTION 'password=secret' PUBLICATION p", "subscription s"),
        ("CREATE FUNCTION f(language c) RETURNS int LANGUAGE sql NOT LEAKPROOF AS $$ LANGUAGE c $$", None),
        ("CREATE FUNCTION f() RETURNS int LANGUAGE sql BEGIN ATOMIC SELECT 1 FROM language c; END", None),
        ("CREATE PUBLICATION p FOR TABLE t", None),
        ("CREATE TYPE t AS (n int)", None),
    ],
)
def test_sql_statements_that_need_a_superuser_are_recognized_and_labelled(
    statement: str, label: str | None
) -> None:
    found = superuser_object(statement.encode())
    assert (found and found.label) == label


def test_resumed_restore_completes_with_a_warning_when_skipped_objects_are_absent(cli: Cli) -> None:
    view = "CREATE EXTENSION pg_buffercache; CREATE VIEW pages AS TABLE pg_buffercache"
    backup, target = cli.backup(source_with(cli, view)), cli.target("")
    cli.succeeds(backup, target, MANAGED)
    # The state that a worker leaves if it stops between the commit and the final status.
    job_id = cli.restores.order(target.registration, backup, "empty", target.name, PRESETS["managed"])
    (job,) = claim("restore", 1, "tests")
    assert RestoreJob.objects.filter(id=job_id).update(touched_at=Now())

    with ThreadPoolExecutor() as pool:
        pool.submit(JobRun(job, KindProcessor()).run).result()

    row = completed(RestoreJob.objects.get(id=job_id))
    assert "may have been skipped" in str(row.warnings)
