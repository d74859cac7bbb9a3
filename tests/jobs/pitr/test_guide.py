"""The Restore button's proposals and the forms that they fill in. tests/e2e/test_guide.py runs the jobs."""

import html
import re
import uuid
from datetime import timedelta

import psycopg
import pytest
from django.urls import reverse
from django.utils import timezone

from jobs.access.roles import Role, set_role
from jobs.access.secrets import encrypt
from jobs.alarms.recent import recent_incidents
from jobs.catalog.storages import default_storage
from jobs.databases.registration import register
from jobs.guide.advice import advise
from jobs.guide.proposal import Situation
from jobs.models import (
    BackupCopy,
    BackupJob,
    CatalogNames,
    Database,
    LargeTransaction,
    MigrationJob,
    PitrServer,
    RestoreJob,
)
from jobs.pitr.servers import addresses_of, join_addresses
from pgbr.postgres.fingerprint import Fingerprint, Listing
from pgbr.postgres.options import NEEDS_NEW_WORKER
from pgbr.postgres.servers.free_port import free_port
from tests import servers
from tests.abuse.hostile import MARK, TEXT
from tests.abuse.markup import injected_markup
from tests.abuse.pages import Page
from tests.dashboard.pages.conftest import browser
from tests.jobs.pitr.recorded import SEGMENT, record_drop, recorded_server

pytestmark = pytest.mark.django_db

NAME = f"guide_{uuid.uuid4().hex[:8]}"


@pytest.fixture(scope="module")
def url():
    server = servers.get(17)
    with psycopg.connect(server.create_database(NAME)) as conn:
        conn.execute(
            "CREATE TABLE orders (id int PRIMARY KEY); INSERT INTO orders SELECT generate_series(1, 50)"
        )
    yield server.superuser_url(NAME)
    server.drop_database(NAME)


@pytest.fixture
def shop(url, user):
    return register(user, "shop", url, by=user)


@pytest.fixture
def server(shop, superuser):
    return recorded_server(superuser, database=shop, address=join_addresses(addresses_of(shop)))


@pytest.fixture
def root(superuser):
    return browser(superuser)


def ago(minutes):
    return timezone.now() - timedelta(minutes=minutes)


def dump(database, minutes, flags=None, proof=None, **rows):
    counts = Listing({f"public.{name}": str(count) for name, count in rows.items()})
    stored = {"storage_key": uuid.uuid4().hex, "size": 1, "sha256": "0" * 64}
    backup = BackupJob.objects.create(
        user=database.user, database=database, database_name=database.name, status="completed", proof=proof,
        manifest={"fingerprint": Fingerprint("counts", 17, "UTF8", {"rows": counts}).as_json()},
        flags=flags or {}, **stored,
        **dict.fromkeys(("created_at", "started_at", "completed_at"), ago(minutes)),
    )  # fmt: skip
    BackupCopy.objects.create(backup=backup, storage=default_storage(), state="good", **stored)
    return backup


def drop(server, table, minutes=5, **columns):
    point = record_drop(server, table, minutes)
    vars(point).update({"database_name": NAME} | columns)
    point.save()
    return point


def delete(server, minutes, rows=500, **columns):
    return LargeTransaction.objects.create(
        server=server, timeline=1, commit_lsn=2 * SEGMENT - 1000 * minutes, xid=minutes, time=ago(minutes),
        database_oid=16384, database_name=NAME, rows=rows, lost_rows=rows, is_drastic=False,
        tables=[{"schema": "public", "table": "orders", "deleted": rows}], **columns,
    )  # fmt: skip


def best(database, what, by=None):
    return advise(database, Situation(what), by=by or database.user).proposals[0]


def guide(database, what=""):
    return f"{reverse('restore-guide', args=[database.pk])}?what={what}"


def review(client, page):
    """Follow the recommended proposal's button."""
    return client.get(html.unescape(re.search(r'href="([^"]*)"[^>]*>Review ', page.text)[1]))


def fields(page):
    return Page(page.text).forms[-1].fields


def submit(client, page, **changes):
    return client.post(Page(page.text).forms[-1].action, fields(page) | changes)


def test_backup_from_before_the_loss_is_proposed_instead_of_the_newest(shop):
    dump(shop, 300, orders=800, items=5)
    intact, newest = dump(shop, 200, orders=900, items=7), dump(shop, 100, orders=40)
    dump(shop, 50, {"tables": ["orders"]}, orders=45)
    found = {what: best(shop, what) for what in Situation.values}
    assert {what: (each.job, each.backup, list(each.tables)) for what, each in found.items()} == {
        "rows": ("repair", intact, ["public.orders"]),
        "table": ("restore", intact, ["public.items"]),
        "database": ("restore", intact, []),
        "server": ("restore", newest, []),
        "copy": ("restore", newest, []),
    }
    for each in found.values():
        assert f"after {each.backup.started_at:%F %T} UTC" in each.loss
    assert "Already in this backup: public.items is missing." in found["server"].warnings


def test_loss_after_the_newest_backup_is_found_in_the_live_table(shop):
    dump(shop, 100, orders=60)
    assert best(shop, "rows").title == "public.orders went from 60 rows to 50"


def test_small_newer_loss_does_not_hide_the_accident(shop):
    intact = dump(shop, 200, orders=900)
    dump(shop, 100, orders=52)
    assert best(shop, "rows").backup == intact


@pytest.mark.parametrize(
    "history",
    [{100: 51}, {300: 53, 200: 51, 100: 50}, {20_000: 900, 10_000: 50, 100: 50}],
    ids=["since the newest backup", "between backups", "an old purge"],
)
def test_normal_traffic_is_not_recommended_and_the_tables_are_asked_for(shop, history):
    *_, newest = (dump(shop, minutes, orders=rows) for minutes, rows in history.items())
    page = browser(shop.user).get(guide(shop, "rows"))
    shown, _, folded = page.text.partition("<details><summary>Other changes")
    assert "Recommended" not in page.text
    assert ("Which tables were changed?" in shown, "went from" in shown) == (True, False)
    assert "public.orders went from" in folded
    (tables_form,) = (form for form in Page(page.text).forms if form.action == reverse("repair-new"))
    assert tables_form.fields["backup"] == [str(newest.pk)]


def test_small_table_that_became_empty_selects_no_older_backup(shop):
    dump(shop, 200, orders=50, carts=2)
    newest = dump(shop, 100, orders=50, carts=0)
    Database.objects.update(sealed_url=encrypt(f"postgresql://app:x@127.0.0.1:{free_port()}/shop"))
    shop.refresh_from_db()
    assert best(shop, "database").backup == newest
    page = browser(shop.user).get(guide(shop, "table")).text
    assert ("Recommended" in page, "public.carts went from 2 rows to 0" in page) == (False, True)


def test_proposal_for_an_accident_leaves_out_the_tables_with_normal_traffic(shop):
    dump(shop, 200, orders=900, carts=51)
    dump(shop, 100, orders=50, carts=50)
    assert list(best(shop, "rows").tables) == ["public.orders"]


def test_routine_truncation_is_not_recommended(shop, server, root):
    for minutes in (2, 62, 122):
        drop(server, "orders", minutes, kind="truncate")
    page = root.get(guide(shop, "table")).text
    assert ("Recommended" in page, "TRUNCATE public.orders" in page) == (False, True)


def test_loss_that_was_repaired_is_not_held_against_later_backups(shop):
    *_, newest = (dump(shop, minutes, orders=rows) for minutes, rows in ((300, 48), (200, 1), (100, 50)))
    assert (best(shop, "database").backup, best(shop, "server").warnings) == (newest, [])


def test_revert_of_one_batch_says_that_the_others_remain(shop, server):
    for minutes in (3, 4, 5):
        delete(server, minutes)
    assert "does not take back 2 other changes" in best(shop, "rows", server.user).warnings[0]


def test_proposal_says_so_if_the_backup_may_contain_the_mistake(shop):
    dump(shop, 100, orders=50)
    for what in ("table", "database"):
        assert "already contain" in best(shop, what).warnings[0]


def test_database_without_recovery_is_asked_for_its_tables_and_offered_its_archives(shop):
    older, newer = dump(shop, 200, orders=50), dump(shop, 100, orders=50)
    plain = dump(shop, 50, {"format": "plain"}, orders=50)
    page = browser(shop.user).get(guide(shop, "rows"))
    form = Page(page.text).forms[-1]
    assert (form.action, form.fields["until"]) == (reverse("repair-new"), ["now"])
    assert (form.fields["backup"], form.fields["database"]) == ([str(newer.pk)], [str(shop.pk)])
    assert 'name="table" value="public.orders"' in page.text
    assert (str(older.pk) in page.text, str(plain.pk) in page.text) == (True, False)


def test_period_of_a_loss_ends_with_the_first_state_that_shows_it(shop):
    dump(shop, 200, orders=900)
    assert best(shop, "rows").period_end == "now"
    later = dump(shop, 100, orders=40)
    assert f"until={later.pk}" in browser(shop.user).get(guide(shop, "rows")).text


def test_old_loss_and_failed_drill_do_not_decide_the_backup_for_a_broken_database(shop):
    dump(shop, 20_000, orders=900)
    sound = dump(shop, 10_000, orders=50)
    dump(shop, 100, proof="failed", orders=50)
    assert best(shop, "database").backup == sound


def test_database_without_backups_can_only_be_copied_live(shop):
    client = browser(shop.user)
    for what in ("rows", "table", "database", "server"):
        assert "No backup to restore from" in client.get(guide(shop, what)).text
    form = review(client, client.get(guide(shop, "copy")))
    assert (fields(form)["target-mode"], 'value="go"' in form.text) == (["new"], True)


def test_only_a_superuser_sees_drops_and_others_are_told_to_ask_one(shop, server, root):
    dump(shop, 100, orders=50)
    drop(server, TEXT)
    client = browser(shop.user)
    summary = reverse("admin:jobs_database_overview", args=[shop.pk])
    for path in (reverse("admin:index"), summary, guide(shop), guide(shop, "table"), guide(shop, "database")):
        without_tokens = re.sub(r'"[A-Za-z0-9]{64}"', "", client.get(path).text)  # Random CSRF tokens
        assert not re.search(f"{MARK}|/admin/pitr/", without_tokens), path
        page = root.get(path).text
        assert (MARK in page, injected_markup(page)) == (True, []), path
    assert "A superuser of pgbr can probably lose less" in client.get(guide(shop, "table")).text


def test_guide_of_another_users_database_is_not_found(url, user, superuser):
    assert browser(user).get(guide(register(superuser, "other", url, by=superuser))).status_code == 404


def test_dropped_table_leads_to_a_checked_recovery_and_then_leaves_the_panel(shop, server, root):
    dump(shop, 100, orders=50, items=3)
    point = drop(server, "items")
    submit(root, review(root, root.get(guide(shop, "table"))), step="go", word=NAME)
    job = RestoreJob.objects.get()
    assert (job.mode, job.flags, job.recovery["before"]) == (
        "existing",
        {"tables": ["public.items"], NEEDS_NEW_WORKER: True},
        point.public_id,
    )
    assert recent_incidents(server.user)
    RestoreJob.objects.update(status="completed", started_at=ago(0), completed_at=ago(0))
    assert not recent_incidents(server.user)
    RestoreJob.objects.update(undone_at=ago(0))
    assert recent_incidents(server.user)


@pytest.mark.parametrize("kind", ["truncate", "drop_table"])
def test_table_that_has_new_rows_is_repaired_instead_of_replaced(shop, server, kind):
    drop(server, "orders", kind=kind)
    repair, recovery, whole = advise(shop, Situation.TABLE, by=server.user).proposals
    assert (repair.job, recovery.job, whole.mode) == ("repair", "recovery", "replace")
    assert recovery.loss.startswith("Any rows that were written")


def test_routine_changes_and_pgbrs_own_hide_no_accident(shop, server):
    assert best(shop, "rows", server.user).job == "search"
    for minutes in (2, 62, 122):
        delete(server, minutes)
    delete(server, 1, 7000, by_pgbr=True)
    accident = delete(server, 30, 90_000)
    assert best(shop, "rows", server.user).transaction == accident.public_id
    assert [each.id for _, each in recent_incidents(server.user)] == [accident.public_id]


def test_dropped_columns_are_filled_into_the_repair_form(shop, server, root):
    delete(
        server, 5, dropped_columns=[{"schema": "public", "table": "orders", "column": each} for each in "ab"]
    )
    form = fields(review(root, root.get(guide(shop, "rows"))))
    assert (form["tables"], form["columns"]) == (["public.orders"], ["a\nb"])


def test_broken_database_goes_back_to_before_the_first_statement_of_the_accident(shop, server, root):
    assert best(shop, "database", server.user).title == "Enter a time"
    drop(server, "old", 50)
    first = delete(server, 8)
    drop(server, "items", 5)
    dump(shop, 2, orders=50)
    page = root.get(guide(shop, "database"))
    assert "This does not take back: DROP TABLE public.old" in page.text
    assert "later changes: DROP TABLE public.items" in best(shop, "database", server.user).method
    submit(root, review(root, page), step="go", word=NAME)
    job = RestoreJob.objects.get()
    assert (job.mode, job.recovery["at"]) == ("replace", (first.time - timedelta(microseconds=1)).isoformat())


def test_recovery_lists_every_table_as_at_risk_unless_a_whole_database_replaces_itself(shop, server, root):
    delete(server, 8)
    page = review(root, root.get(guide(shop, "database")))
    assert "Any tables created after that time" in page.text
    assert "may be removed" not in page.text
    for changes in ({"source_database": "other", "name": NAME}, {"section": ["pre-data"]}):
        assert "1 table may be removed" in submit(root, page, step="check", **changes).text, changes
    PitrServer.objects.update(database=None, address="other.example.test:5432")
    assert "1 table may be removed" in submit(root, page, step="check").text


def test_confirmation_of_a_copy_leads_to_its_name_and_server(shop, server, root):
    page = review(root, root.get(guide(shop, "copy")))
    step = re.search(r'value="(\w+)"[^>]*>Change target', page.text)[1]
    assert 'id="id_name"' in submit(root, page, step=step).text


def test_dropped_database_gets_its_name_back(url, superuser, root):
    name = f"{NAME}_dropped"
    dropped = register(superuser, "shop", url.replace(NAME, name), by=superuser)
    server = recorded_server(superuser, database=dropped)
    point = drop(server, "", kind="drop_database", relation_oid=0, database_name=name)
    assert best(dropped, "copy").point == point
    submit(root, review(root, root.get(guide(dropped, "database"))), step="go")
    job = RestoreJob.objects.get()
    assert (job.mode, job.target_name, job.recovery["before"]) == ("new", name, point.public_id)


def test_lost_server_is_replaced_and_the_job_offers_switch_over(url, user, superuser, root):
    gone = f"postgresql://app:secret@127.0.0.1:{free_port()}/{NAME}_lost"
    lost = register(user, "shop", gone, by=user)
    recorded_server(superuser, database=lost)
    dump(lost, 100)
    path, form = guide(lost, "server"), {"url": url, "dbname": f"{NAME}_lost"}
    set_role(user, Role.OPERATOR)
    for client, data in ((browser(user), form), (root, {"url": gone}), (root, {"url": "nonsense"})):
        page = client.post(path, data)
        assert (page.status_code, Database.objects.count(), ":secret@" in page.text) == (400, 1, False)
    assert "version 17 or newer" in page.text
    page = root.post(path, form, follow=True)
    assert "Nothing is restored until" in page.text
    started = submit(root, review(root, page), step="go")
    job = RestoreJob.objects.get()
    assert (job.database.name, job.database.user, job.target_name) == ("shop-new", user, f"{NAME}_lost")
    assert (job.mode, job.flags) == ("new", {"missing_roles": "create", NEEDS_NEW_WORKER: True})
    RestoreJob.objects.update(status="completed")
    switch = reverse("admin:jobs_restorejob_switch_over", args=[job.pk])
    assert switch in root.get(started.url).text
    assert f'{started.url}">To back up shop on the new server' in root.get("/admin/").text
    job.database.delete()
    assert switch not in root.get(started.url).text
    assert "not switched over" not in root.get("/admin/").text


@pytest.mark.django_db(transaction=True)
def test_new_url_of_a_lost_server_formats_commands_and_names_the_button_for_its_slot(url, superuser, root):
    lost = register(superuser, "shop", f"postgresql://app:x@127.0.0.1:{free_port()}/shop", by=superuser)
    recorded_server(superuser, database=lost, address=join_addresses(addresses_of(lost)), slot_exists=True)
    path = reverse("admin:jobs_database_change", args=[lost.pk])
    form = next(each.fields for each in Page(root.get(path).text).forms if "url" in each.fields)
    page = root.post(path, form | {"url": url}, follow=True).text
    assert "“Enable point-in-time recovery” on the page of the database shop" in page
    assert "click Mark as dropped" in page
    assert "click Mark as dropped" in root.get("/admin/").text


def test_forms_preselect_the_primary_and_never_the_streamed_standby(shop, server, root):
    PitrServer.objects.update(is_standby=True)
    recover = reverse("pitr-recover", args=[server.pk])
    revert = f"{reverse('repair-new')}?server={server.pk}&transaction={delete(server, 3).public_id}"
    paths = (recover, f"{recover}?before={drop(server, 'items').public_id}", revert)
    assert [fields(root.get(path))["database"] for path in paths] == [[""]] * 3
    primary = register(
        shop.user, "primary", f"postgresql://app:x@127.0.0.1:{free_port()}/{NAME}", by=shop.user
    )
    Database.objects.filter(pk=primary.pk).update(facts={"system_identifier": "1", "in_recovery": False})
    assert [fields(root.get(path))["database"] for path in paths] == [[str(primary.pk)]] * 3
    assert advise(shop, Situation.COPY, by=server.user).target == primary


@pytest.mark.parametrize(
    ("changes", "flags", "effect"),
    [
        (
            {"as_table": "old", "lock_timeout": 60},
            {"tables": ["public.orders"]},
            "No existing table is changed",
        ),
        ({"tables": "", "clean": True}, {"advance_sequences": True}, "cannot be undone"),
        ({"mode": "new", "section": ["pre-data", "data"], "analyze": False}, {}, "the selected part of"),
    ],
    ids=["as a table", "clean", "sections"],
)
def test_recovery_options_reach_the_job_and_are_copied_from_it(server, root, changes, flags, effect):
    path = reverse("pitr-recover", args=[server.pk])
    form = submit(root, root.get(path, {"before": drop(server, "orders").public_id}), step="preset:other")
    page = submit(root, form, step="check", **changes)
    assert effect in page.text
    submit(root, page, step="go", word=NAME)
    first = RestoreJob.objects.get()
    options = {name: value for name, value in changes.items() if name not in ("mode", "tables")}
    first.flags.pop(NEEDS_NEW_WORKER, None)
    assert first.flags == options | flags | {"no_owner": True, "no_privileges": True}
    submit(root, submit(root, root.get(path, {"like": first.pk}), step="check"), step="go", word=NAME)
    one, other = RestoreJob.objects.values("flags", "mode", "target_name", "recovery", "database")
    assert one == other


def test_recovery_says_that_rows_are_replaced_only_of_tables_that_exist(shop, server, root):
    path = reverse("pitr-recover", args=[server.pk])
    dropped = root.get(path, {"before": drop(server, "items").public_id, "check": 1})
    assert ("created again" in dropped.text, "are replaced" in dropped.text) == (True, False)
    assert (
        "The rows of public.orders are replaced" in submit(root, dropped, step="check", tables="orders").text
    )


def test_live_copy_is_reviewed_as_a_summary_and_starts_from_it(shop):
    client = browser(shop.user)
    page = review(client, client.get(guide(shop, "copy")))
    assert (f"The live database {NAME}" in page.text, 'type="radio"' in page.text) == (True, False)
    submit(client, page, step="go")
    assert MigrationJob.objects.get().mode == "new"


def test_proposals_mention_unlogged_tables_only_if_there_may_be_some(shop, server, root):
    assert "Unlogged tables" in root.get(guide(shop, "copy")).text
    relations = {"logged_since": {NAME: ago(90).isoformat()}}
    CatalogNames.objects.create(server=server, database_oid=16384, database_name=NAME, relations=relations)
    assert "Unlogged tables" not in root.get(guide(shop, "copy")).text


@pytest.mark.parametrize("what", ["database", "server", "copy", "table", "rows"])
def test_guide_says_that_a_newer_backup_is_damaged(shop, what):
    dump(shop, 1500, orders=50)
    damaged = dump(shop, 60, orders=50)
    damaged.copies.update(state="failed", error="checksum mismatch", completed_at=damaged.completed_at)
    page = browser(shop.user).get(guide(shop, what), follow=True).text
    assert f"({damaged.pk}) has no intact copy" in page
    assert "The newest backup" not in page
