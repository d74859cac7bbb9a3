"""Replacing a database issues no ID again, unless the user turns that off. pgbr then names the IDs."""

import os
import signal
import threading
from contextlib import contextmanager, suppress
from multiprocessing import get_context

import psycopg
import pytest
from django.db import connections

from jobs.history.rerun import rerun_job
from jobs.metadata.connections import close_shared_connection
from jobs.models import QueuedJob, RestoreJob
from jobs.queue.reap import reap_dead_worker
from jobs.target import destination, sequence_handover, swap
from jobs.undo.operations import redo, undo
from tests import servers
from tests.dashboard.pages.conftest import browser
from tests.dashboard.pages.forms import Form
from tests.jobs.restore.cli import call as call
from tests.jobs.restore.cli import cli as cli
from tests.jobs.restore.cli import findings_text
from tests.jobs.restore.conftest import completed, number
from tests.jobs.services.interfaces import as_api_request, as_form
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

ADVANCE, GO_BACK = "--advance-sequences", "--no-advance-sequences"
USERS = "CREATE TABLE users (id serial PRIMARY KEY); INSERT INTO users SELECT FROM generate_series(1, 966);"
LATER = "INSERT INTO users SELECT FROM generate_series(967, 988);"
MOVED = "CREATE SCHEMA billing; GRANT USAGE ON SCHEMA billing TO PUBLIC; ALTER TABLE users SET SCHEMA billing"
SIGN_UP = "INSERT INTO users DEFAULT VALUES RETURNING id"


def prepare(cli, before="", after="", major=17, **dump):
    target = cli.target(USERS + before, servers.get(major))
    backup = cli.backup(target, **dump)
    target.execute(LATER + after)
    return target, backup


def ask(target, query=SIGN_UP):
    return number(target.server, target.name, query)


@contextmanager
def writers(target):
    """Sign up users through connections that return at once, and assert that no ID is issued twice.

    Yield a function that waits for more sign-ups.
    """
    issued = list(range(1, 989))
    done = threading.Event()
    url = target.server.url(target.name)

    def write():
        while not done.is_set():
            with suppress(psycopg.OperationalError), psycopg.connect(url, autocommit=True) as session:
                while not done.wait(0.001):
                    issued.append(session.execute(SIGN_UP).fetchone()[0])

    def wait_for_more():
        wanted = len(issued) + 10
        until(lambda: len(issued) > wanted, "users sign up")

    threads = [threading.Thread(target=write) for _ in range(3)]
    for thread in threads:
        thread.start()
    try:
        wait_for_more()
        yield wait_for_more
        wait_for_more()
    finally:
        done.set()
        for thread in threads:
            thread.join()
    assert len(issued) == len(set(issued))


@pytest.mark.parametrize("format", ["custom", "plain"])
def test_check_and_job_name_the_reissued_ids_and_the_advised_option_prevents_them(cli, format):
    odd_next = """SELECT nextval('"it''s.""%s"')"""
    target, backup = prepare(cli, '''CREATE SEQUENCE "it's.""%s"''', odd_next, format=format)
    source = cli.file(backup) if format == "plain" else backup

    warned = findings_text(cli.check(source, target, GO_BACK), "warn")
    assert """public.it's."%s (1) and public.users_id_seq (967 to 988)""" in warned
    assert ADVANCE in warned
    assert "sequence" not in findings_text(cli.check(source, target), "warn")
    assert "sequence" not in " ".join(cli.succeeds(source, target, ADVANCE))
    assert ask(target) == 989
    assert ask(target, odd_next) == 2

    assert "public.users_id_seq (967 to 989)" in " ".join(cli.succeeds(source, target, GO_BACK))
    assert "sequence" not in findings_text(cli.check(source, target, GO_BACK), "warn")
    assert ask(target) == 967


@pytest.mark.parametrize("major", [14, 17])
def test_reconnecting_writers_get_no_id_twice_through_restore_undo_and_redo(cli, major):
    target, backup = prepare(cli, major=major)
    with writers(target) as wait_for_more:
        row = completed(cli.run(backup, target))
        for action, has_later_user in [(undo, True), (redo, False)] * 2:
            wait_for_more()
            action(row, by=row.user)
            assert ask(target, "SELECT EXISTS (SELECT FROM users WHERE id = 988)") is has_later_user
    assert row.warnings == []


@pytest.mark.parametrize(
    ("module", "step"),
    [
        (swap, "_wait_for_blockers"),
        (sequence_handover, "_is_last_client"),
        (swap, "_rename"),
        (sequence_handover, "advance_sequences"),
        (destination, "_swap"),
    ],
)
def test_worker_killed_after_any_step_leaves_the_writers_able_to_connect(cli, module, step):
    target, backup = prepare(cli, after="CREATE SEQUENCE newer")
    job_id = cli.command(backup, target, ADVANCE, "--yes").objects[0]["id"]
    run_step = getattr(module, step)
    context = get_context("fork")
    writing = context.Event()

    def die_afterwards(*arguments):
        if run_step(*arguments) is not False:
            os.kill(os.getpid(), signal.SIGKILL)

    def work():
        setattr(module, step, die_afterwards)
        writing.wait(60)
        cli.restores.run("restore").join()

    connections.close_all()
    close_shared_connection()
    worker = context.Process(target=work)
    worker.start()
    with writers(target) as wait_for_more:
        writing.set()
        worker.join(60)
        assert worker.exitcode == -signal.SIGKILL
        wait_for_more()
        reap_dead_worker("tests")
        row = completed(cli.restores.finish(job_id))
    assert ask(target, "SELECT count(*) FROM users WHERE id = 988") == 0
    assert "public.newer" in " ".join(row.warnings)


def test_sequences_are_read_again_when_the_swap_is_retried(cli, monkeypatch):
    target, backup = prepare(cli)
    rename = swap._rename

    def busy_once(session, one):
        if one.new == target.name:
            monkeypatch.setattr(swap, "_rename", rename)
            raise psycopg.errors.ObjectInUse
        rename(session, one)

    monkeypatch.setattr(swap, "_rename", busy_once)
    with writers(target):
        assert cli.succeeds(backup, target, ADVANCE) == []


def test_each_sequence_ends_at_the_further_position_or_is_named(cli):
    target, backup = prepare(
        cli,
        """CREATE SEQUENCE down INCREMENT -2; CREATE SEQUENCE restarted; SELECT setval('restarted', 50);
        CREATE SEQUENCE moved; CREATE SEQUENCE cached CACHE 20; CREATE SEQUENCE ring MAXVALUE 9 CYCLE;
        CREATE SEQUENCE small MAXVALUE 9; CREATE SEQUENCE old; CREATE SEQUENCE turned; CREATE SEQUENCE hidden;
        CREATE TABLE tags (id smallint); CREATE SEQUENCE narrow OWNED BY tags.id""",
        """SELECT setval('down', -7), setval('restarted', 3), setval('moved', 500, false), nextval('cached');
        ALTER SEQUENCE small MAXVALUE 99; ALTER SEQUENCE old RENAME TO new;
        ALTER TABLE tags ALTER id TYPE int;
        ALTER SEQUENCE turned INCREMENT -1; ALTER SEQUENCE hidden OWNER TO postgres;
        SELECT setval('ring', 5), setval('small', 20), setval('narrow', 40000), setval('turned', 9)""",
    )

    assert "Cycling: public.ring." in findings_text(cli.check(backup, target, ADVANCE), "warn")
    assert "--accept ids-reissued" in cli.fails(backup, target, ADVANCE, "--accept=access-gained")
    assert ask(target, "SELECT last_value FROM small") == 20
    row = completed(cli.run(backup, target, ADVANCE, "--accept=access-gained,ids-reissued"))

    expected = {"down": -9, "restarted": 51, "moved": 500, "cached": 21}
    expected |= dict.fromkeys(["ring", "small", "old", "turned", "hidden", "narrow"], 1)
    assert {name: ask(target, f"SELECT nextval('{name}')") for name in expected} == expected
    warning = row.warnings[-1]
    assert "Cycling: public.ring." in warning
    assert "Out of range: public.narrow (1 to 40000) and public.small (1 to 20)." in warning
    assert "other database: public.new, public.old and public.turned." in warning
    assert "to read: public.hidden." in warning
    undone = cli.call("undo_restore", str(row.id), "--yes", f"--user={row.user.username}")
    assert "Cycling: public.ring." in undone.err


def test_many_sequences_with_any_name_are_advanced_in_a_read_only_database(cli):
    target = cli.target(None)
    with psycopg.connect(target.server.superuser_url(), autocommit=True) as session:
        session.execute(
            f"CREATE DATABASE \"{target.name}\" OWNER app TEMPLATE template0 ENCODING SQL_ASCII LOCALE 'C'"
        )
    with psycopg.connect(
        target.server.url(target.name), autocommit=True, client_encoding="SQL_ASCII"
    ) as session:
        session.execute(USERS)
        for index in range(250):
            session.execute(b'CREATE SEQUENCE "caf\xe9 %d"' % index)
    row = completed(cli.run(cli.backup(target), target, ADVANCE))
    target.execute("SELECT setval(seqrelid, 2000) FROM pg_sequence")
    target.execute(f'ALTER DATABASE "{row.kept_name}" SET default_transaction_read_only = on')

    undo(row, by=row.user)

    assert ask(target, "SELECT bool_and(last_value IS NOT DISTINCT FROM 2000) FROM pg_sequences")


def test_undo_of_a_database_that_refuses_connections_works_and_warns(cli):
    target, backup = prepare(cli)
    row = completed(cli.run(backup, target, ADVANCE))
    target.execute(f'ALTER DATABASE "{target.name}" CONNECTION LIMIT 0')

    undo(row, by=row.user)

    assert ask(target, "SELECT max(id) FROM users") == 988
    assert "IDs may be issued again" in row.warnings[-1]


@pytest.mark.parametrize("options", [("--clean",), ("--clean", "--schema=public"), ("--data-only",)])
@pytest.mark.parametrize("is_migration", [False, True])
def test_load_into_the_existing_database_advances_its_sequences(cli, options, is_migration):
    target, backup = prepare(cli, after="DELETE FROM users")
    source = cli.target(USERS) if is_migration else backup

    assert "sequence" not in findings_text(cli.check(source, target, "--mode=existing", *options), "warn")
    assert "sequence" not in " ".join(cli.succeeds(source, target, "--mode=existing", *options))
    assert ask(target, "SELECT max(id) FROM users") == 966
    assert ask(target) == 989


def test_clean_restore_stops_while_an_application_draws_ids(cli):
    target, backup = prepare(cli)
    with writers(target):
        checked = cli.check(backup, target, "--mode=existing", "--clean")
    assert "--accept ids-reissued" in str(checked)


def test_sequence_that_has_moved_to_another_schema_is_advanced(cli):
    target, backup = prepare(cli, after=MOVED)
    cli.succeeds(backup, target, "--mode=replace")
    assert ask(target) == 989


def test_clean_restore_names_the_ids_if_the_user_turns_advancing_off(cli):
    target, backup = prepare(cli)
    options = "--mode=existing", "--clean", GO_BACK

    assert "(967 to 988)" in findings_text(cli.check(backup, target, *options), "warn")
    cli.succeeds(backup, target, *options)
    assert ask(target) == 967


@pytest.mark.parametrize(
    ("dump", "options"),
    [
        ({"format": "plain", "clean": True, "if_exists": True}, ()),
        ({"data_only": True}, ()),
        ({}, ("--section=data",)),
    ],
)
def test_any_other_load_into_the_existing_database_advances_its_sequences(cli, dump, options):
    target, backup = prepare(cli, after="DELETE FROM users", **dump)

    cli.succeeds(backup, target, "--mode=existing", *options)

    assert ask(target) == 989


@pytest.mark.parametrize(
    ("send", "options", "next_id"),
    [
        (as_api_request, {}, 989),
        (as_api_request, {"advance_sequences": False}, 967),
        (as_api_request, {"advance_sequences": True}, 989),
        (as_form, {}, 989),
        (as_form, {"advance_sequences": ""}, 967),
    ],
)
def test_sequences_advance_unless_the_user_turns_that_off(cli, send, options, next_id):
    target, backup = prepare(cli)
    name = target.registration.name
    request = {"backup": f"latest:{name}", "into": name, "confirm": target.name, "options": options}

    send(backup.user, "restores", request)
    completed(cli.restores.finish(QueuedJob.objects.get(queue="restore").id))

    assert ask(target) == next_id
    like = f"/admin/jobs/backupjob/{backup.pk}/restore/?like={RestoreJob.objects.get().pk}"
    page = browser(backup.user).get(like).content.decode()
    assert "leaves gaps in the numbers" in page
    assert ("advance_sequences" in Form(page).sent()) is (next_id == 989)


def test_the_option_warns_if_no_database_is_replaced_and_the_advice_works(cli):
    target, backup = prepare(cli)
    name = cli.new_name(target)

    queued = cli.command(backup, target, "--as", name, ADVANCE)
    assert "has no effect" in queued.err
    completed(cli.restores.finish(queued.objects[0]["id"]))
    assert "Omit the option" in queued.err
    assert "sequence" not in str(cli.check(backup, target, "--as", cli.new_name(target)))
    assert cli.succeeds(backup, target, "--as", cli.new_name(target)) == []
    assert cli.succeeds(backup, target, "--mode=replace", ADVANCE) == []
    assert ask(target) == 989


def test_job_stored_without_the_option_goes_back_but_its_rerun_advances(cli):
    target, backup = prepare(cli)
    job = QueuedJob.objects.get(id=cli.command(backup, target, "--yes").objects[0]["id"])
    job.payload["flags"] = {}  # This is how 1.5.0 stored a command without options.
    job.save()
    row = completed(cli.restores.finish(job.id))
    assert ask(target) == 967

    completed(cli.restores.finish(rerun_job(row.id, by=row.user, confirmed=True)))
    assert ask(target) == 968


def test_rerun_keeps_the_choice_not_to_advance(cli):
    target, backup = prepare(cli)
    row = completed(cli.run(backup, target, GO_BACK))
    assert ask(target) == 967

    completed(cli.restores.finish(rerun_job(row.id, by=row.user, confirmed=True)))
    assert ask(target) == 967


def test_migration_that_replaces_a_database_and_its_undo_issue_no_id_again(cli):
    source, target = cli.target(USERS), cli.target(USERS + LATER)
    row = completed(cli.run(source, target))
    assert ask(target) == 989
    undo(row, by=row.user)
    assert ask(target) == 990

    assert "(967 to 990)" in " ".join(cli.succeeds(source, target, GO_BACK))
    assert ask(target) == 967
