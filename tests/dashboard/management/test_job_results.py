"""Commands, notifications and pages report the true result of real jobs."""

from __future__ import annotations

import json
from datetime import timedelta
from typing import Any

import pytest
from django.contrib.auth.models import User
from django.db.models.functions import Now

from dashboard.health import notifying
from jobs.models import BackupJob, Notification, NotificationTarget, RestoreJob
from jobs.notifications import message
from jobs.notifications.message import Message
from schedules.drills import enqueue_due_drills
from schedules.health import health_by_schedule
from schedules.models import Schedule
from tests.conftest import StartWorker
from tests.dashboard.management.conftest import Call
from tests.dashboard.management.targets import DDL, MakeTarget
from tests.dashboard.management.targets import make_target as make_target
from tests.dashboard.pages.conftest import browser
from tests.dashboard.pages.forms import Form
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]
# The rows of this table can only be loaded into the original database.
UNRESTORABLE = (
    "CREATE TABLE lost (n int CHECK (current_database() LIKE 'shop ________')); INSERT INTO lost VALUES (1)"
)


def notified(user: User, job_id: str) -> tuple[dict[str, Any], str]:
    """Return the webhook data and the email text for a job that has ended."""
    defaults = {"channel": "webhook", "kinds": ["success", "failed"], "since": Now() - timedelta(hours=1)}
    NotificationTarget.objects.get_or_create(user=user, name="ops", defaults=defaults)

    def collected() -> Notification | None:
        notifying.collect_job_events()  # does nothing while the worker's maintenance process is collecting
        return Notification.objects.filter(facts__job=job_id).first()

    row = until(collected, "the notification is in the outbox")
    facts = Message.from_json(row.facts)
    return json.loads(message.format_webhook_body(row.kind, facts, row.at, "", ""))[
        "data"
    ], message.format_text(facts, row.at, "")


def test_cli_notifications_and_pages_show_a_restores_target_and_failed_statements(
    call: Call, superuser: User, make_target: MakeTarget, start_worker: StartWorker
) -> None:
    shop = make_target("shop", f"{DDL}; {UNRESTORABLE}")
    start_worker("--queue", "backup", "--queue", "restore", "--queue", "migration")
    assert call("enqueue_backup", "shop", "--wait").code == 0
    commands = {
        "restore": ("enqueue_restore", "latest:shop", "--into", "shop"),
        "migration": ("enqueue_migration", "--from", "shop", "--to", "shop"),
    }
    client = browser(superuser)
    for kind, command in commands.items():
        target = f"{shop.name} {kind} copy"
        said = call(*command, "--as", target, "--continue-on-error", "--yes", "--wait", "--json")
        assert said.code == 0, said.err
        (job,) = said.objects
        assert shop.number("SELECT count(*) FROM lost", target) == 0
        assert (job["status"], job["unfinished"]) == ("completed", True)
        assert call("list_jobs", "--queue", kind, "--json").objects == [job]
        webhook, email = notified(superuser, job["id"])
        for view in (job, webhook):
            assert (view["kind"], view["target_database"], view["failed_statements"]) == (kind, target, 1)
            assert "lost" in view["warnings"][0]
        assert webhook["title"].endswith(f"{target} (via shop) completed with 1 failed statement")
        assert f"Database: {target}\n" in email
        assert "Failed statements: 1\nWarning: 1 statement failed." in email
        table = call("list_jobs", "--queue", kind).out
        assert f"{target} (via shop)" in table
        assert "1 failed statement" in table
        for url in ("/admin/", f"/admin/jobs/{kind}job/", f"/admin/jobs/activityevent/?kind={kind}"):
            page = client.get(url).content.decode()
            assert '"badge-text">unfinished<' in page, url
            assert target in page, url


def test_drill_results_appear_in_the_cli_webhook_and_schedule_health(
    call: Call, superuser: User, make_target: MakeTarget, start_worker: StartWorker
) -> None:
    shop = make_target("shop", DDL)
    start_worker("--queue", "backup", "--queue", "restore")
    assert call("enqueue_backup", "shop", "--wait").code == 0
    (drill,) = call("drill", "latest:shop", "--wait", "--json").objects
    for view in (drill, notified(superuser, drill["id"])[0]):
        assert (view["kind"], view["proof"]) == ("drill", "proven")

    (backup,) = call("enqueue_backup", "shop", "--data-only", "--wait", "--json").objects
    schedule = Schedule.objects.create(
        user=superuser, database=shop.row, name="rows", cron_expression="0 0 29 2 *", drill_every=1
    )
    BackupJob.objects.filter(pk=backup["id"]).update(schedule_id=schedule.pk)
    assert enqueue_due_drills() == 1
    failed = until(
        lambda: health_by_schedule(Schedule.objects.all())[schedule.pk].failed_drill, "the failed drill"
    )
    assert (failed.label, str(failed.backup_id)) == ("drill could not run", backup["id"])


def test_a_notification_names_the_scope_of_a_backup(
    call: Call, superuser: User, make_target: MakeTarget, start_worker: StartWorker
) -> None:
    make_target("shop", DDL)
    start_worker("--queue", "backup")
    (job,) = call("enqueue_backup", "shop", "--table", "orders", "--wait", "--json").objects
    webhook, email = notified(superuser, job["id"])
    for view in (job, webhook, call("verify", "latest:shop", "--json").objects[0]):
        assert (view["scope"], view["selection"]) == ("selected", ["tables orders"])
    assert webhook["title"] == "The backup of shop (selected objects) completed"
    assert "Scope: selected objects (only tables orders)" in email


def test_restoring_latest_after_a_schema_only_backup_keeps_the_rows(
    call: Call, superuser: User, make_target: MakeTarget, start_worker: StartWorker
) -> None:
    shop = make_target("shop", DDL)
    start_worker("--queue", "backup", "--queue", "restore")
    (full,) = call("enqueue_backup", "shop", "--wait", "--json").objects
    (partial,) = call("enqueue_backup", "shop", "--schema-only", "--wait", "--json").objects
    said = call("enqueue_restore", "latest:shop", "--into", "shop", "--yes", "--wait")
    assert (said.code, shop.number("SELECT count(*) FROM orders")) == (0, 50)
    assert "Skipped a newer partial backup: schema only" in said.err
    client = browser(superuser)
    for backup, words in (
        (full, "the whole database"),
        (partial, "the contents of the dump: schema only"),
    ):
        page = client.get(f"/admin/jobs/backupjob/{backup['id']}/restore/?check=1").content.decode()
        assert f"<dd>{words}</dd>" in page


@pytest.mark.parametrize("mode", ["existing", "new"])
def test_each_warning_of_a_table_restore_is_shown_once(
    call: Call, superuser: User, make_target: MakeTarget, start_worker: StartWorker, mode: str
) -> None:
    shop = make_target("shop", f"{DDL}; CREATE TABLE items (n int CONSTRAINT to_orders REFERENCES orders)")
    start_worker("--queue", "backup", "--queue", "restore")
    (backup,) = call("enqueue_backup", "shop", "--wait", "--json").objects
    shop.run("DROP TABLE items, orders; CREATE TABLE other ()")
    name = f"{shop.name} copy" if mode == "new" else shop.name
    client = browser(superuser)
    url = f"/admin/jobs/backupjob/{backup['id']}/restore/"
    sent = Form(client.get(url).content.decode()).sent("check", mode=mode, name=name, tables="items")
    form = client.post(url, sent).content.decode()

    options = ("--table=items", f"--mode={mode}", f"--as={name}", "--yes", "--wait")
    said = call("enqueue_restore", backup["id"], "--into=shop", *options)

    assert said.code == (0 if mode == "new" else 3), said.err
    row = RestoreJob.objects.get()
    page = client.get(f"/admin/jobs/restorejob/{row.pk}/change/").content.decode()
    for shown in (said.err + said.out, form, str(row.warnings), page.partition('id="log"')[0]):
        summaries = shown.count("do that step yourself")  # An unfinished job also says what is left.
        assert shown.count("to_orders") - summaries == 1, shown
