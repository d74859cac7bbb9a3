"""A real worker runs every kind of job, with secrets planted in a row, in settings and in passwords.

Each job succeeds, and then fails with an error in which PostgreSQL quotes the row. Only the waiting command
and the page of a user who may run jobs show that value.
"""

import json
import re
from dataclasses import dataclass, field

import psycopg
import pytest
from django.apps import apps
from django.db import connection

from jobs.access.roles import Role, set_role
from jobs.models import Notification, NotificationTarget, QueuedJob
from jobs.models.history import HISTORY
from jobs.models.notification import EventKind
from jobs.queue import notify
from tests.dashboard.management.conftest import Call
from tests.dashboard.management.conftest import call as call
from tests.dashboard.pages.conftest import browser
from tests.german import german_server
from tests.jobs.pitr.conftest import make_source as make_source
from tests.jobs.pitr.conftest import source as source
from tests.jobs.pitr.streaming import wait_until_stored
from tests.schedules.monitor import Monitor
from tests.waiting import until
from tests.workers import database_url

pytestmark = pytest.mark.slow

IN_ROW, IN_SETTING, IN_ROLE, IN_URL = "plantedrow", "plantedsetting", "plantedrole", "plantedurl"
PLANTED = re.compile(".{0,200}planted(?:row|setting|role|url)")
SHOP = f"""
CREATE FUNCTION accepts(email text) RETURNS boolean IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN true; END';
CREATE TABLE customers (id int PRIMARY KEY, email text UNIQUE CHECK (public.accepts(email)));
CREATE INDEX ON customers (public.accepts(email));
INSERT INTO customers VALUES (1, E'{IN_ROW}1\\n{IN_ROW}1'), (2, '{IN_ROW}2');
"""
ROLES_AND_SETTINGS = f"""
CREATE ROLE keeper LOGIN SUPERUSER PASSWORD '{IN_URL}';
CREATE ROLE clerk LOGIN PASSWORD '{IN_ROLE}';
GRANT SELECT ON customers TO clerk;
ALTER DATABASE shop SET app.jwt_secret = '{IN_SETTING}';
ALTER DATABASE shop SET app.tenant = '{IN_SETTING}';
"""
# The SQLSTATE is one whose messages from PostgreSQL itself have no values.
REJECT_ROWS = """
CREATE OR REPLACE FUNCTION accepts(email text) RETURNS boolean IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN
    RAISE WARNING 'checking %', email;
    RAISE 'rejected %', email USING ERRCODE = '23514', DETAIL = email, HINT = email;
END $$
"""
# pg_dump selects the rows of an extension's table with this condition.
BREAK_DUMPS = """
CREATE TABLE filtered AS SELECT email FROM customers;
CREATE EXTENSION citext;
ALTER EXTENSION citext ADD TABLE filtered;
UPDATE pg_extension SET extconfig = ARRAY['filtered'::regclass], extcondition = '{"WHERE email::int > 0"}'
WHERE extname = 'citext'
"""


@dataclass
class Jobs:
    """Starts jobs through the commands, and collects everything that must not have a secret."""

    call: Call
    monitor: Monitor
    failed: list[str] = field(default_factory=list)

    def succeed(self, *words):
        said = self.call(*map(str, words))
        assert said.code == 0, said.out + said.err
        return said

    def complete(self, *words):
        return self.succeed(*words, "--wait", "--json").objects[-1]

    def fail(self, *words, quoting=IN_ROW):
        said = self.call(*map(str, words), *([] if words[:2] == ("job", "wait") else ["--wait"]))
        assert said.code == 1, said.out + said.err
        assert quoting in said.out
        self.failed.append(QueuedJob.objects.filter(status="failed").latest("completed_at").id)
        return self.succeed("logs", self.failed[-1], "--json").objects[0]

    def refresh(self, schedule):
        """Run a schedule, and return the ID of the refresh that follows its backup."""
        refreshes = QueuedJob.objects.filter(payload__mode="refresh")
        before = refreshes.count()
        self.complete("schedule", "run", schedule)
        until(lambda: refreshes.count() > before, "the refresh is queued")
        return refreshes.latest("created_at").id

    def public_texts(self, user):
        """Yield the name and the text of the webhooks, pings, JSON, metrics and tables."""
        for job_id in self.failed:
            until(lambda one=str(job_id): any(one in sent.body for sent in self.monitor.calls), "it is sent")
        yield "webhooks and pings", "\n".join(sent.body for sent in self.monitor.calls)
        yield "job list", self.succeed("job", "list", "--limit", 100).out
        for job in QueuedJob.objects.all():
            yield f"{job.kind.label} as JSON", self.succeed("logs", job.id, "--json").out
        for path in ("/metrics", "/api/status", "/admin/", "/admin/jobs/activityevent/"):
            response = browser(user).get(
                path, follow=True, headers={"Authorization": "Bearer metrics"} if path == "/metrics" else {}
            )
            assert response.status_code in (200, 503), path
            yield path, response.content.decode()
        with connection.cursor() as cursor:
            for model in apps.get_models():
                if model._meta.managed:
                    cursor.execute(f"SELECT string_agg(t::text, ' ') FROM {model._meta.db_table} t")
                    yield model._meta.db_table, cursor.fetchone()[0] or ""


@pytest.fixture
def jobs(call, superuser, transactional_db, settings):
    settings.METRICS_TOKEN = "metrics"
    with Monitor() as monitor:
        found = Jobs(call, monitor)
        found.succeed("channel", "add", "hook", "--address", f"{monitor.url}/hook")
        NotificationTarget.objects.update(kinds=EventKind.values)
        yield found


def leaks_in(texts):
    return [f"{name}: {found[0]}" for name, text in texts if (found := PLANTED.search(text))]


def page_of(job_id, user):
    return browser(user).get(QueuedJob.objects.get(id=job_id).kind.url(job_id)).content.decode()


def test_no_kind_of_job_leaks_a_planted_secret(jobs, source, superuser, start_worker, tmp_path):
    shop = psycopg.connect(source.superuser_url("shop"), autocommit=True)
    events = psycopg.connect(database_url(), autocommit=True)
    with shop, events:
        events.execute(f"LISTEN {notify.EVENTS}")
        shop.execute(SHOP + ROLES_AND_SETTINGS)
        shop.execute("CREATE DATABASE staging")
        shop.execute("CREATE DATABASE other")
        shop.execute("ALTER DATABASE other SET app.tenant = 'other'")  # A restore warns that this stays.
        vault = tmp_path / "vault"
        vault.mkdir()
        jobs.succeed("storage", "add", "vault", "--directory", vault)
        (tmp_path / "key").write_text(jobs.succeed("storage", "encrypt", "--new-key").out)
        jobs.succeed("storage", "encrypt", "vault", "--key-file", tmp_path / "key", "--keep")
        for name in ("shop", "staging"):
            url = source.url(name, "keeper", IN_URL)
            jobs.succeed("database", "add", name, "--url", url)
        worker = start_worker(LOG_LEVEL="debug")
        add_refreshes(jobs, tmp_path)
        jobs.succeed("pitr", "enable", "shop", "--storage", "vault")
        base = HISTORY["backup"].objects.filter(status="completed")
        until(base.exists, "the base backup has completed")

        repair = run_each_kind(jobs, shop)
        fail_each_kind(jobs, shop, repair, tmp_path)

        sent_events = [event.payload for event in events.notifies(timeout=0)]
    assert sent_events
    files = [(str(path), path.read_text("latin-1")) for path in vault.rglob("*") if path.is_file()]
    assert files
    texts = [*jobs.public_texts(superuser), ("events", " ".join(sent_events)), ("log", worker.text()), *files]
    assert not (leaks := leaks_in(texts)), "\n".join(leaks)
    for job_id in jobs.failed:
        assert IN_ROW in page_of(job_id, superuser)


def add_refreshes(jobs, folder):
    scrubs = {"scrubbed": "UPDATE customers SET email = id", "broken": "UPDATE customers SET id = email::int"}
    for name, scrub in scrubs.items():
        (folder / name).write_text(f"{scrub};")
        options = ["--refresh", "staging", "--refresh-sql", folder / name, "--yes"]
        options += ["--health-check-failure", f"{jobs.monitor.url}/ping", "--storage", "vault"]
        jobs.succeed("schedule", "add", name, "--database", "shop", "--cron", "0 0 29 2 *", *options)


def stored_moment():
    return wait_until_stored(apps.get_model("jobs.PitrServer").objects.get()).isoformat()


def run_each_kind(jobs, shop):
    """Complete a job of each kind, and return a repair whose Undo inserts a row."""
    jobs.complete("backup", "shop", "--storage", "vault")
    jobs.complete("backups", "drill", "latest:shop")
    jobs.complete("restore", "latest:shop", "--into", "shop", "--as", "copy")
    jobs.complete("restore", "latest:shop", "--into", "shop", "--as", "other", "--mode", "replace", "--yes")
    jobs.complete("restore", "latest:shop", "--into", "shop", "--table", "customers", "--yes")
    jobs.complete("database", "migrate", "--from", "shop", "--to", "shop", "--as", "moved")
    jobs.succeed("job", "wait", jobs.refresh("scrubbed"))
    shop.execute(f"INSERT INTO customers VALUES (3, '{IN_ROW}3')")
    jobs.complete("recover", "shop", "--at", stored_moment(), "--into", "shop", "--as", "recovered")
    history = jobs.complete("history", "shop", "--table", "customers", "--where", "id=3")["history"]
    assert f"{IN_ROW}3" in json.dumps(history)
    revert = ["repair", "shop", "--transaction", history["entries"][0]["transaction"]]
    assert f"{IN_ROW}3" in json.dumps(jobs.complete(*revert, "--preview")["samples"])
    repair = jobs.complete(*revert, "--yes")["id"]
    jobs.succeed("undo", repair, "--yes")
    jobs.succeed("undo", repair, "--yes", "--redo")
    return repair


def fail_each_kind(jobs, shop, repair, folder):
    """A history is missing, because it gives PostgreSQL no row that it could reject."""
    jobs.fail("job", "wait", jobs.refresh("broken"))
    for rows in (f"INSERT INTO t VALUES ('{IN_ROW}');", f"COPY t FROM stdin;\n{IN_ROW}\n\\.\n"):
        (folder / "script.sql").write_text(f"CREATE TABLE t (id int);\n{rows}\n")
        jobs.fail("restore", "--file", folder / "script.sql", "--into", "shop", "--as", "script")
    shop.execute(REJECT_ROWS)
    jobs.complete("backup", "shop", "--storage", "vault")
    jobs.fail("backups", "drill", "latest:shop")
    jobs.fail("restore", "latest:shop", "--into", "shop", "--as", "rejected")
    jobs.complete("restore", "latest:shop", "--into", "shop", "--as", "partial", "--continue-on-error")
    jobs.fail("restore", "latest:shop", "--into=shop", "--table=customers", "--accept=failed-drill", "--yes")
    jobs.fail("database", "migrate", "--from", "shop", "--to", "shop", "--as", "rejected")
    jobs.fail("recover", "shop", "--at", stored_moment(), "--into", "shop", "--as", "rejected")
    # A repair would report this constraint's rows as conflicts. The index rejects them with an error.
    shop.execute("ALTER TABLE customers DROP CONSTRAINT customers_email_check")
    undone = jobs.call("undo", repair, "--yes")
    assert undone.code == 2
    assert IN_ROW in undone.err
    shop.execute("DELETE FROM customers WHERE id = 2")
    jobs.fail("repair", "shop", "--from", "latest", "--table", "customers", "--yes")
    shop.execute(BREAK_DUMPS)
    jobs.fail("backup", "shop")


@pytest.fixture(params=["English", "German"])
def server(request):
    if request.param == "English":
        yield request.getfixturevalue("source")
    else:
        with german_server() as german:
            german.create_database("shop")
            yield german


def test_duplicate_key_is_shown_only_to_users_who_may_restore(request, jobs, server, user, start_worker):
    is_english = "English" in request.node.name
    with psycopg.connect(server.superuser_url("shop")) as shop:
        shop.execute(f"CREATE TABLE customers (email text UNIQUE); INSERT INTO customers VALUES ('{IN_ROW}')")
    as_user = ["--user", user.username]
    jobs.succeed("database", "add", "shop", "--url", server.superuser_url("shop"), *as_user)
    NotificationTarget.objects.update(user=user)
    worker = start_worker(LOG_FORMAT="json")
    jobs.complete("backup", "shop", *as_user)
    set_role(user, Role.OPERATOR)
    options = ["--into", "shop", "--mode", "existing", "--data-only", "--yes", *as_user]
    job = jobs.fail("restore", "latest:shop", *options)

    assert leaks_in([*jobs.public_texts(user), ("log", worker.text())]) == []
    notified = json.dumps(Notification.objects.get(kind=EventKind.FAILED).facts)
    for text in (job["error"], notified, worker.text()):
        assert "public.customers" in text
        assert "The target already has rows with these keys." in text
        assert "SQLSTATE 23505" in text or not is_english
    assert IN_ROW in page_of(job["id"], user)
    assert jobs.succeed("logs", job["id"], *as_user).out.count(IN_ROW) >= 2  # in the log and in the error
    set_role(user, Role.VIEWER)
    assert "public.customers" in page_of(job["id"], user)
    assert IN_ROW not in page_of(job["id"], user)
    assert IN_ROW not in jobs.succeed("logs", job["id"], *as_user).out
    assert IN_ROW not in jobs.call("job", "wait", job["id"], *as_user).out
