"""Three databases with their own owners share a server, which is streamed through the first of them."""

import html
import re
import shlex
import subprocess

import psycopg
import pytest
from django.urls import reverse
from django.utils import timezone
from psycopg import sql

from dashboard.health.doctor.run import check_problems
from dashboard.wiring.handlers import KindProcessor
from jobs import services
from jobs.alarms.incident_events import transaction_events
from jobs.databases.registration import check_connection, register
from jobs.models import BackupJob, Database, NotificationTarget, QueuedJob, RestoreJob
from jobs.models.notification import EventKind
from jobs.pitr.servers import repair_names
from jobs.pitr.setup import preflight
from jobs.pitr.setup.options import PitrSettings
from jobs.queue.claim import claim
from jobs.worker.runner import JobRun
from tests.dashboard.management.conftest import call as call
from tests.dashboard.pages.conftest import browser
from tests.jobs.pitr.base_backups import server_row
from tests.jobs.pitr.recovering import complete_queued
from tests.jobs.pitr.streaming import protect, run_base_backups, streaming
from tests.jobs.restore.conftest import number

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

NAMES = ("redmine", "wiki", "forum")
ROWS = 2000
COUNT = "SELECT count(*) FROM pages"
PAGES = f"CREATE TABLE pages (id int PRIMARY KEY); INSERT INTO pages SELECT generate_series(1, {ROWS})"
LOGIN = "CREATE ROLE {} LOGIN PASSWORD 'secret' IN ROLE pg_read_all_data"
MEMBERSHIPS = """
SELECT member::regrole::text, roleid::regrole::text FROM pg_auth_members
WHERE roleid::regrole::text LIKE '%_owner'
"""


@pytest.fixture
def source(make_source):
    source = make_source(17)
    execute(source, LOGIN.format("backup"))
    for name in NAMES:
        create(source, name)
    return source


@pytest.fixture
def server(source, superuser):
    execute(source, "ALTER ROLE backup REPLICATION CREATEDB")
    execute(source, "GRANT redmine_owner, wiki_owner, forum_owner TO backup")
    redmine, *_ = [add(source, superuser, name) for name in NAMES]
    return protect(redmine, superuser)


def execute(source, statements, dbname="postgres"):
    source.execute(sql.SQL(statements), dbname)


def create(source, name, attributes=""):
    execute(source, f"CREATE ROLE {name}_owner {attributes}")
    source.create_database(name, f"{name}_owner")
    execute(source, f"SET ROLE {name}_owner; {PAGES}", name)


def add(source, owner, name, role="backup"):
    database = register(owner, name, source.url(name, role, "secret"), by=owner)
    check_connection(database)
    return database


def run_checklist(source, superuser):
    """Run the checklist's SQL, and return the (member, owner) pairs that exist afterwards."""
    overview = browser(superuser).get("/admin/").text
    script = html.unescape(re.search(r'id="step-sql"[^>]*>(.*?)</pre>', overview, re.DOTALL)[1])
    psql = [source.cluster.tools.bin / "psql", "-Xq", "-vON_ERROR_STOP=1", source.superuser_url()]
    subprocess.run(psql, input=script, text=True, check=True)
    with psycopg.connect(source.superuser_url()) as session:
        return set(session.execute(MEMBERSHIPS))


def delete_pages(source, server, *names):
    with streaming(server) as streamer:
        streamer.catch_up()
        for name in names:
            execute(source, "DELETE FROM pages", name)
        streamer.catch_up()


def deletion_in(call, name):
    listed = call("list_transactions", name, "--json").objects
    return next(each["id"] for each in listed if each["database"] == name)


def test_the_checklists_sql_is_enough_to_repair_each_database(source, superuser, call):
    execute(source, LOGIN.format("forum_backup"))
    redmine = add(source, superuser, "redmine")
    add(source, superuser, "wiki")
    add(source, superuser, "forum", role="forum_backup")

    assert run_checklist(source, superuser) == {
        ("backup", "redmine_owner"),
        ("backup", "wiki_owner"),
        ("forum_backup", "forum_owner"),
    }
    delete_pages(source, protect(redmine, superuser), *NAMES)
    for name in NAMES:
        said = call("enqueue_repair", name, "--transaction", deletion_in(call, name), "--yes")
        assert said.code == 0, said.err
        complete_queued()
        assert number(source, name, COUNT) == ROWS


def test_only_safe_owners_of_the_accounts_repairable_databases_are_granted(source, superuser, user):
    create(source, "admin", "SUPERUSER")
    create(source, "programs", "IN ROLE pg_execute_server_program")
    create(source, "protected")
    create(source, "tenant")
    redmine, *_ = [add(source, superuser, name) for name in ("redmine", "wiki", "admin", "programs")]
    add(source, superuser, "protected")
    Database.objects.filter(name="protected").update(protected=True)
    add(source, user, "tenant")
    execute(source, "ALTER ROLE backup REPLICATION")

    findings = preflight.check(redmine, PitrSettings())
    (remedy,) = [each.remedy for each in findings if "is not a member of" in each.title]
    assert remedy.startswith("For programs_owner, add the database again")
    assert remedy.endswith('GRANT "redmine_owner", "wiki_owner" TO "backup";')
    assert run_checklist(source, superuser) == {("backup", "redmine_owner"), ("backup", "wiki_owner")}


def test_the_check_before_enabling_covers_discovered_databases(source, superuser, call):
    execute(source, "ALTER ROLE backup REPLICATION")
    redmine = add(source, superuser, "redmine")
    assert call("discover", "redmine", "--add", "wiki", "forum").code == 0
    page = html.unescape(browser(superuser).get(reverse("pitr-enable", args=[redmine.pk])).text)
    assert 'GRANT "forum_owner", "redmine_owner", "wiki_owner" TO "backup";' in page


def test_a_preview_is_not_described_as_a_restore_that_writes(source, superuser, call):
    execute(source, "GRANT wiki_owner TO backup")
    wiki = register(superuser, "docs", source.url("wiki", "backup", "secret"), by=superuser)
    services.enqueue_backup(wiki, {}, by=superuser)
    run_base_backups()
    execute(source, "DELETE FROM pages", "wiki")
    repair = ("enqueue_repair", "docs", "--from", "latest", "--table", "pages")
    call(*repair, "--preview")
    previewed = complete_queued()
    call(*repair, "--preview")
    preview = QueuedJob.objects.get(status="pending")

    client = browser(superuser)
    page = client.get(reverse("admin:jobs_queuedjob_change", args=[preview.id])).text
    assert "Cancel the repair preview" in page
    toast = client.get(reverse("job", args=["restore", previewed.id])).json()
    assert toast["name"] == "wiki (via docs)"
    refused = call("delete_backup", str(BackupJob.objects.get().id), "--permanent", "--yes")
    assert "needed by a queued or running job" in refused.err

    (running,) = claim("restore", 1, "tests")
    applied = call("enqueue_repair", "docs", "--apply", str(previewed.id), "--yes")
    assert applied.code == 0, applied.err
    assert "overwrite" not in applied.err
    assert claim("restore", 1, "tests") == []
    waiting = QueuedJob.objects.get(status="pending")
    assert waiting.last_error.startswith('Waiting for another job, which is using "wiki"')

    # A repair behind the preview still causes the warning.
    assert 'A repair into "wiki" is already queued' in call(*repair, "--yes").err
    JobRun(running, KindProcessor()).run()


def test_a_row_history_that_keeps_recovery_data_is_called_by_its_name(source, server, superuser, call):
    delete_pages(source, server, "wiki")
    assert call("row_history", "wiki", "--table", "pages").code == 0
    refused = call("disable_pitr", "redmine", "--delete-data", "--yes")
    assert "A row history on redmine is queued or running" in refused.err


def test_the_alarm_and_the_advice_for_a_suspect_repair_name_the_database(source, server, call):
    start = timezone.now()
    delete_pages(source, server, "wiki")
    (event,) = transaction_events(start, [NotificationTarget(kinds=[EventKind.MASS_CHANGE])])
    detail = event.facts.detail
    deletion, name = re.search(r"revert the transaction (\S+) of the \w+ (\w+)", detail).groups()
    assert name == "wiki"
    assert call("enqueue_repair", name, "--transaction", deletion, "--yes").code == 0
    repair = complete_queued()
    assert number(source, "wiki", COUNT) == ROWS

    RestoreJob.objects.filter(id=repair.id).update(base_safety="unsafe")
    (finding,) = [each for each in check_problems() if each.title == "earlier recoveries"]
    words = shlex.split(finding.remedy.split("`")[1])
    advice = words[words.index("recover") :]
    assert advice[1] == "wiki"
    assert call(*advice).code == 0
    assert number(source, complete_queued().target_name, COUNT) == ROWS


def test_a_history_names_the_server_if_the_databases_name_selects_another(source, server, superuser, call):
    assert repair_names(server, "wiki", "wiki") == ["wiki"]
    assert repair_names(server, "redmine", "redmine") == ["redmine"]
    delete_pages(source, server, "wiki")
    server_row(superuser, None, name="wiki", enabled=False)

    call("row_history", "wiki", "--table", "pages", "--only", "deleted")
    history = complete_queued()
    printed = re.search("To preview a revert.*`(.*)`", call("wait_job", str(history.id)).out)[1]
    words = shlex.split(printed)
    advice = words[words.index("repair") :]
    assert advice[1:4] == ["redmine", "--into", "wiki"]
    assert call(*advice).code == 0
    complete_queued()
