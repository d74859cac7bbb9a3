"""The guide takes back Django's `migrate ... zero` and `flush`, and each raises one alarm."""

import html
import os
import re
import subprocess
import sys
from datetime import timedelta

import pytest
from django.urls import reverse
from django.utils import timezone

from jobs.alarms.incident_events import transaction_events
from jobs.models import NotificationTarget, RecoveryPoint, RoutineRule
from jobs.pitr.transactions.finder import TransactionFinder
from jobs.pitr.wal.large_transactions import save_transactions
from jobs.repair.checks.permissions import download_skipped
from tests.dashboard.management.conftest import call as call
from tests.dashboard.pages.conftest import browser
from tests.jobs.pitr.recovering import complete_queued
from tests.jobs.pitr.test_guide import fields, guide, review, submit
from tests.jobs.repair.commands import repairs as repairs
from tests.jobs.repair.ordering import source as source
from tests.jobs.repair.ordering import streamed as streamed
from tests.jobs.repair.test_guided import guided, large_mistake
from tests.jobs.row_history.recorded import mark_caught_up
from tests.servers import APP

pytestmark = pytest.mark.slow

MANAGE = """
import sys, environ
from django.conf import settings
from django.core.management import execute_from_command_line
apps = [f"django.contrib.{name}" for name in ("contenttypes", "auth", "sites", "redirects")]
settings.configure(INSTALLED_APPS=apps, DATABASES={"default": environ.Env.db_url_config(sys.argv[1])})
execute_from_command_line(sys.argv[1:])
"""
DEFINITIONS = """
SELECT concat_ws(' ', table_name, column_name, data_type, character_maximum_length, is_nullable)
FROM information_schema.columns WHERE table_schema = 'public'
UNION ALL SELECT indexdef FROM pg_indexes WHERE schemaname = 'public'
UNION ALL SELECT conname || pg_get_constraintdef(oid) FROM pg_constraint
WHERE connamespace = 'public'::regnamespace
UNION ALL SELECT m::text FROM django_migrations m ORDER BY 1
"""
GROUPS = "INSERT INTO auth_group (name) SELECT '{}' || n FROM generate_series(1, {}) n"
NAMES = "SELECT name FROM auth_group ORDER BY id"


def manage(shop, *arguments):
    argv = [sys.executable, "-c", MANAGE, shop.source.url("shop", APP), *arguments, "--no-input"]
    subprocess.run(argv, check=True, env={"PATH": os.defpath}, stdout=subprocess.DEVNULL)


def django_site(repairs, statements="SELECT 1"):
    manage(repairs.shop, "migrate")
    repairs.shop.run(f"{GROUPS.format('old', 22)}; {statements}")
    shop = repairs.start("ANALYZE")
    return shop, guided(shop, "SELECT 1")


def proposals(shop, root):
    shop.store()
    mark_caught_up(shop.server)
    return root.get(guide(shop.database, "table"))


def alarms(root):
    return re.findall(r'name="dismiss" value="(.*?)"', root.get(reverse("admin:index")).text)


@pytest.mark.parametrize("application", ["auth", "redirects"])
def test_the_recommendation_restores_the_definitions_and_the_record_of_migrations(repairs, application):
    shop, root = django_site(repairs)
    before = shop.run(DEFINITIONS)
    manage(shop, "migrate", application, "zero")
    shop.run("UPDATE django_site SET name = 'later'")
    page = proposals(shop, root)
    assert "Deleted 1 row from django_migrations" in page.text
    (alarm,) = alarms(root)
    if application == "redirects":  # The proposal must outlive its alarm.
        root.post(reverse("pitr-routine", args=[shop.server.pk]), {"dismiss": alarm})
        page = proposals(shop, root)
    submit(root, review(root, page), step="go", word="shop")
    complete_queued()
    assert shop.run(DEFINITIONS) == before
    assert shop.run("SELECT name FROM django_site") == ["later"]
    assert alarms(root) == []


@pytest.mark.parametrize("mode", ["existing", "replace"])
def test_going_back_is_recommended_after_a_flush_and_later_rows_can_follow(repairs, mode):
    shop, root = django_site(repairs, "CREATE TABLE notes (id int PRIMARY KEY, group_id int)")
    before = shop.run(NAMES)
    manage(shop, "flush")
    shop.run(GROUPS.format("new", 1))
    shop.run("INSERT INTO django_redirect (site_id, old_path, new_path) VALUES (1, '/a', '/b')")
    shop.run(f"INSERT INTO notes VALUES (1, {1 if mode == 'replace' else 'NULL'})")
    page = proposals(shop, root)
    shown, _, folded = html.unescape(page.text).partition("<summary>Alternatives")
    assert "1 in public.auth_group" in shown
    titles = re.findall(r'<h2 id="proposal-\d+">(.*?)<', shown + folded)
    assert len(set(titles)) == len(titles) > 1
    submit(root, review(root, page), step="go", word="shop")
    job = complete_queued()
    assert job.mode == mode
    assert shop.run(NAMES) == before
    assert shop.run("SELECT nextval('django_redirect_id_seq') > 1") == [True]

    shop.store()
    root.post(
        re.search(r'action="([^"]*after=[^"]*)"', root.get(job.kind.url(job.pk)).text)[1], {"step": "select"}
    )
    preview = complete_queued()
    text = root.get(preview.kind.url(preview.pk)).text
    assert not re.search(r'name="group"[^>]* checked', text)
    assert "Rename or move it" not in text
    assert b"new1" in download_skipped(preview, by=shop.user)
    repairs.repair("--apply", preview.id, "--skip-conflicts")
    assert shop.run(NAMES) == before
    assert shop.run("SELECT old_path FROM django_redirect") == ["/a"]


@pytest.mark.parametrize(
    "change",
    [
        "ALTER TABLE groups ALTER name DROP NOT NULL; DELETE FROM schema_migrations",
        "ALTER TABLE groups RENAME TO teams; DELETE FROM schema_migrations",
        "UPDATE groups SET name = name || '!'; DELETE FROM schema_migrations",
        "INSERT INTO schema_migrations VALUES (2)",
    ],
)
def test_the_record_of_migrations_stays_if_an_effect_may_stay(repairs, change):
    shop = repairs.start("""
        CREATE TABLE groups (name text NOT NULL); INSERT INTO groups VALUES ('a'); CREATE TABLE lost (id int);
        CREATE TABLE schema_migrations AS SELECT 1 AS version""")
    root = guided(shop, "SELECT 1")
    shop.run(change)
    shop.run("DROP TABLE lost")
    page = proposals(shop, root)
    assert "Those changes stay" in page.text
    assert fields(review(root, page))["tables"] == ["public.lost"]


def test_going_back_is_not_recommended_if_more_was_written_than_lost(repairs):
    shop, root = django_site(repairs)
    manage(shop, "flush")
    shop.run(GROUPS.format("new", 200))
    shown, _, folded = proposals(shop, root).text.partition("<summary>Alternatives")
    assert "Go back to before:" not in shown
    assert "Go back to before:" in folded


def test_a_burst_has_one_immediate_alarm_that_can_be_dismissed_without_a_rule(streamed):
    root = guided(streamed, "CREATE TABLE a (); CREATE TABLE b (); CREATE TABLE c ()")
    started = timezone.now()

    def events():
        streamed.store()
        return [one.id for one in transaction_events(started, [NotificationTarget(kinds=["mass_change"])])]

    streamed.run("DROP TABLE a")
    first = events()
    assert len(first) == 1
    streamed.run("TRUNCATE visits")
    large_mistake(streamed, "ALTER TABLE orders DROP note")
    assert events() == first
    (alarm,) = alarms(root)
    root.post(reverse("pitr-routine", args=[streamed.server.pk]), {"dismiss": alarm})
    assert alarms(root) == []
    assert not RoutineRule.objects.exists()

    streamed.run("DROP TABLE b")
    streamed.run("DROP TABLE c")
    streamed.store()
    assert len(alarms(root)) == 1
    RecoveryPoint.objects.filter(table_name="b").update(time=started - timedelta(seconds=11))
    assert len(alarms(root)) == 2
    streamed.server.enabled_at = started
    streamed.server.save(update_fields=["enabled_at"])
    assert len(alarms(root)) == 1


def test_a_reset_is_noticed_without_its_first_key_and_a_rule_covers_one_transaction(repairs, call):
    shop = repairs.start("""
        CREATE TABLE tags (id serial PRIMARY KEY); INSERT INTO tags SELECT FROM generate_series(1, 50);
        CREATE TABLE invoices (); ANALYZE""")
    root = guided(shop, "SELECT 1")
    shop.run("TRUNCATE tags RESTART IDENTITY")
    shop.run("DROP TABLE invoices")
    shop.run("SELECT nextval('tags_id_seq'); INSERT INTO tags DEFAULT VALUES")
    assert "Go back to before:" in proposals(shop, root).text
    call("routine_changes", "shop", "--mark", shop.point("truncate").public_id)
    assert alarms(root) == [shop.point("drop_table").public_id]


def test_only_a_superusers_new_channel_has_large_changes_preselected(db, superuser, user):
    for owner in (superuser, user):
        page = browser(owner).get(reverse("admin:jobs_notificationtarget_add")).text
        assert bool(re.search(r'value="mass_change"[^>]* checked', page)) == owner.is_superuser


def record_large_transactions(shop):
    """Let `shop.store` also save the large transactions, as streaming does."""
    find_points, finder = shop.finder.points_in, TransactionFinder(shop.finder)

    def find_both(index):
        points = find_points(index)
        save_transactions(shop.server, finder.transactions_in(index))
        return points

    shop.finder.points_in = find_both


@pytest.mark.parametrize("rows", [0, 150])
def test_rule_for_a_truncation_with_its_reload_does_not_cover_a_missing_or_short_reload(repairs, rows):
    reload = "TRUNCATE prices; INSERT INTO prices SELECT generate_series(1, {})"
    shop = repairs.start("CREATE TABLE prices AS SELECT generate_series(1, 1000) AS id")
    root = guided(shop, "SELECT 1")
    record_large_transactions(shop)
    shop.commit(reload.format(1000))
    shop.store()
    (first,) = alarms(root)
    marked = repairs.call("routine_changes", shop.server.name, "--mark", first, "--user", shop.user.username)
    shop.commit(reload.format(1200))
    shop.commit(reload.format(900))
    shop.store()
    assert alarms(root) == []

    since = timezone.now()
    shop.commit(reload.format(rows))
    shop.store()
    assert len(alarms(root)) == 1
    (event,) = transaction_events(since, [NotificationTarget(kinds=["mass_change"])])
    assert "TRUNCATE public.prices" in str(event)
    assert "1,000 into public.prices" in marked.out
