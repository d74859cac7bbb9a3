"""The dashboard's pages for repairs. tests/e2e/test_repair.py runs whole repairs in a browser."""

import html
import re

import pytest
from django.db.models.functions import Now
from django.urls import reverse

from jobs.access.roles import Role, set_role
from jobs.models import ActivityEvent, BackupJob, Database, RepairChunk, RestoreJob
from jobs.pitr.servers import addresses_of
from jobs.times import format_time
from pgbr.crypto import age
from tests.abuse.hostile import TEXT
from tests.abuse.markup import injected_markup
from tests.abuse.pages import Page
from tests.dashboard.pages.conftest import browser, stored_backup
from tests.jobs.pitr.recovering import run_queued
from tests.jobs.repair.ordering import CONFLICT, IDS, MARKER
from tests.jobs.repair.ordering import backed_up as backed_up
from tests.jobs.repair.ordering import source as source
from tests.jobs.repair.ordering import streamed as streamed

NEW = "/admin/jobs/repair/"


def text(response):
    return " ".join(html.unescape(re.sub(r"<[^>]*>", " ", response.content.decode())).split())


def link(response, label):
    """Return the address of the link whose text starts with `label`, or None."""
    found = re.search(rf'href="([^"]*)"[^>]*>{label}', response.content.decode())
    return found and html.unescape(found[1])


def fields(response):
    return Page(response.content.decode()).forms[-1].fields


def submit(client, response, **changes):
    return client.post(response.wsgi_request.get_full_path(), fields(response) | changes)


def finish(client, response, status="completed"):
    """Run the job that a form has enqueued, and return its page."""
    assert response.status_code == 302, text(response)
    row = run_queued()
    assert (row.status, row.kind.url(row.pk)) == (status, response.url), row.error
    return client.get(response.url)


def preview(client, shop, **changes):
    form = client.get(link(client.get(shop.backup.kind.url(shop.backup.pk)), "Repair rows"))
    return finish(client, submit(client, form, **{"tables": "orders"} | changes))


def decision(page):
    """Return the form on a preview's page, or None."""
    return next((each for each in Page(page.text).forms if each.action.endswith("/apply/")), None)


def decide(client, page, step, **changes):
    form = decision(page)
    return client.post(form.action, form.fields | {"step": step} | changes)


def choose(client, page, **changes):
    """Preview other ticks, and return the new preview's page."""
    return finish(client, decide(client, page, "preview", **changes))


def apply(client, page, word, status="completed", **changes):
    done = finish(client, decide(client, page, "go", word=word, **changes), status)
    assert done.context["row"].mode == "repair"
    return done


def boxes(page, name):
    """Return the value of each checkbox with this name, and whether it is ticked, by its label."""
    found = {}
    for tag, label in re.findall(
        rf'(<input type="checkbox" name="{name}"[^>]*>)(.*?)</label>', page.text, re.S
    ):
        ((_, attributes),) = Page(tag).tags
        found[" ".join(re.sub("<[^>]*>", "", label).split())] = (attributes["value"], "checked" in attributes)
    return found


def values(page, name, *labels):
    """Return the values of the checkboxes whose labels start with one of `labels`."""
    return [value for label, (value, _) in boxes(page, name).items() if label.startswith(labels)]


def answer(value):
    """Return the field that answers a preview's first question."""
    return {"answer-0": value}


def views():
    return ActivityEvent.objects.filter(action="view rows").count()


def test_preview_shows_values_only_to_operators_and_audits_each_view_but_no_refresh(backed_up):
    client = browser(backed_up.user)
    page = preview(client, backed_up, where=f"email={MARKER}-2")
    path = page.wsgi_request.path
    assert f"Filter: email={MARKER}-2" in text(page)
    assert f"Action id email note Insert 2 {MARKER}-2 old" in text(page)
    assert "no-store" in page["Cache-Control"]
    assert MARKER not in text(client.get(path, headers={"X-Pgbr-Live": "1"}))
    assert views() == 1
    for other in ("/admin/", "/admin/jobs/all/", "/admin/jobs/activityevent/", link(page, "Preview again")):
        assert MARKER not in client.get(other).content.decode()

    set_role(backed_up.user, Role.VIEWER)
    seen = client.get(path)
    assert "public.orders 1 0 0" in text(seen)
    assert (MARKER in text(seen), decision(seen), views()) == (False, None, 1)
    assert client.post(decision(page).action, {"step": "go", "word": backed_up.name}).status_code == 403
    assert backed_up.run(IDS) == [1, 4, 5, 6]


def test_another_account_cannot_open_a_preview_or_its_source(backed_up, other_user):
    page, eve = preview(browser(backed_up.user), backed_up), browser(other_user)
    assert eve.get(decision(page).action).status_code == 404
    queries = (f"backup={backed_up.backup.pk}", f"database={backed_up.database.pk}")
    for address in (link(page, "Preview again"), *(f"{NEW}?{query}" for query in queries)):
        assert eve.get(address).status_code == 404


def test_repair_needs_the_typed_name_and_reads_as_a_repair_in_lists(backed_up):
    client = browser(backed_up.user)
    page = preview(client, backed_up)
    form = client.get(decision(page).action)
    assert "Brings back 2 rows of orders" in text(form)
    refused = decide(client, form, "go", word="other")
    assert (refused.status_code, "The name does not match" in text(refused)) == (400, True)
    assert RestoreJob.objects.count() == 1

    done = apply(client, page, backed_up.name)
    assert backed_up.run(IDS) == [1, 2, 3, 4, 5, 6]
    assert "Repaired rows" in text(done)
    assert "No table was locked." in done.text
    name = f"{backed_up.name} (via shop)"
    for path in ("/admin/jobs/all/", "/admin/jobs/activityevent/"):
        listed = text(client.get(path))
        assert f"Repair of {name}" in listed
        assert f"Repair preview of {name}" in listed
        assert "changed rows kept for Undo" in listed
    assert "viewed the sample rows of the repair preview of shop" in listed
    assert f"Repair preview: {name}" in text(client.get("/admin/"))
    again = decide(client, page, "go", word=backed_up.name)
    assert str(RestoreJob.objects.get(mode="repair").id) in again.url
    # Unlike the page's form, this one has queued no job yet.
    assert "has already applied this preview" in text(decide(client, form, "go", word=backed_up.name))

    for step, word, ids in (
        ("Undo", backed_up.name, [1, 4, 5, 6]),
        ("Redo", backed_up.name, [1, 2, 3, 4, 5, 6]),
    ):
        done = client.post(link(done, step), {"word": word}, follow=True)
        assert (backed_up.run(IDS), f"Last {step}" in text(done)) == (ids, True)
        assert "Writers were blocked for" in text(done)
    kept = RestoreJob.objects.get(mode="repair").kept_name
    done = client.post(link(done, "Drop saved copy"), {"word": kept}, follow=True)
    assert link(done, "Undo") is None
    activity = text(client.get("/admin/jobs/activityevent/"))
    assert re.search("dropped the saved rows of the repair of shop.*undid the repair of shop", activity)
    assert backed_up.run("SELECT nspname FROM pg_namespace WHERE nspname LIKE 'pgbr%'") == []


def test_preview_is_applied_with_as_many_ticked_boxes_as_a_thousand_tables_have(backed_up):
    client = browser(backed_up.user)
    page = preview(client, backed_up)
    missing = backed_up.run(IDS)
    (part,) = page.context["decision"].parts
    apply(client, page, backed_up.name, group=[part.id] * 3000)
    assert set(backed_up.run(IDS)) > set(missing)


def test_undo_that_meets_conflicts_lists_them_and_offers_to_skip_them(backed_up):
    client = browser(backed_up.user)
    form = client.get(link(apply(client, preview(client, backed_up), backed_up.name), "Undo"))
    backed_up.run("UPDATE orders SET note = 'later' WHERE id = 3")
    assert submit(client, form, word="other", skip_conflicts="on").status_code == 400
    stopped = submit(client, form, word=backed_up.name)
    assert re.search("Nothing was changed.*1 row of public.orders.*Skip conflicts", text(stopped))
    assert backed_up.run(IDS) == [1, 2, 3, 4, 5, 6]
    submit(client, stopped, word=backed_up.name, skip_conflicts="on")
    assert backed_up.run(IDS) == [1, 3, 4, 5, 6]


def test_repair_that_conflicts_stopped_lists_them_and_can_skip_them(backed_up):
    client = browser(backed_up.user)
    page = preview(client, backed_up)
    backed_up.run(CONFLICT)
    failed = apply(client, page, backed_up.name, "failed")
    assert "1 row of public.orders: another row has its value" in text(failed)
    assert "--" not in text(failed)
    assert backed_up.run(IDS) == [1, 4, 5, 6, 9]
    apply(client, failed, backed_up.name, skip_conflicts="on")
    assert backed_up.run(IDS) == [1, 3, 4, 5, 6, 9]
    assert "Fix the problem" not in text(client.get(failed.request["PATH_INFO"]))


def test_expired_preview_says_so_and_can_be_previewed_again_only_with_its_filter(backed_up):
    client = browser(backed_up.user)
    page = preview(client, backed_up, where="id=2", lock_timeout="7")
    RepairChunk.objects.update(expires_at=Now())
    expired = client.get(page.wsgi_request.path)
    assert "This preview has expired" in text(expired)
    assert (MARKER in text(expired), decision(expired)) == (False, None)
    assert "has no rows to apply" in text(decide(client, page, "go", word=backed_up.name))

    form = client.get(link(expired, "Preview again"))
    assert (fields(form)["tables"], fields(form)["lock_timeout"]) == (["orders"], ["7"])
    assert "“Filter” must have the form COLUMN=VALUE" in text(submit(client, form))
    assert "orders 1 to bring back" in text(finish(client, submit(client, form, where="id=3")))


def test_form_refuses_invalid_input_in_its_own_words_and_queues_no_job(backed_up):
    client = browser(backed_up.user)
    form = client.get(NEW, {"database": backed_up.database.pk})
    for changes, error in (
        ({"tables": " "}, "Tables: This field is required"),
        ({"tables": "a.b.c"}, "has too many dots"),
        ({"tables": "missing"}, "missing"),
        ({"columns": "missing"}, "missing"),
        ({"where": "id\0=1"}, "Null characters"),
        ({"backup": "x"}, "Backup: Select a valid choice"),
        ({"lock_timeout": "-1"}, "Lock timeout:"),
    ):
        refused = submit(client, form, **{"tables": "orders"} | changes)
        assert refused.status_code == 400
        shown = text(refused).partition("Correct the following errors:")[2].partition("1. Source")[0]
        assert (error in shown, "`--" in shown) == (True, False), shown
    assert not RestoreJob.objects.exists()


def test_form_asks_for_the_key_of_an_encrypted_backup_and_never_renders_it(backed_up):
    client, key = browser(backed_up.user), age.generate_key()
    assert "private_key" not in fields(client.get(NEW, {"backup": backed_up.backup.pk}))
    BackupJob.objects.update(manifest=backed_up.backup.manifest | {"sealed": [age.public_key(key)]})
    form = client.get(NEW, {"backup": backed_up.backup.pk})
    refused = submit(client, form, private_key=key)
    assert "The key was entered" in text(refused)
    assert key not in refused.content.decode()


def test_table_restore_that_would_remove_later_rows_links_to_the_repair_form(backed_up):
    client = browser(backed_up.user)
    address = reverse("admin:jobs_backupjob_restore", args=[backed_up.backup.pk])
    checked = client.get(address, {"tables": "public.orders", "check": 1})
    form = client.get(link(checked, "Repair rows instead"))
    apply(client, finish(client, submit(client, form)), backed_up.name)
    assert backed_up.run(IDS) == [1, 2, 3, 4, 5, 6]


def test_one_click_each_keeps_a_later_column_value_and_an_audit_table(streamed):
    transaction = streamed.mistake(
        "UPDATE orders SET email = NULL, note = 'mistake'; INSERT INTO visits VALUES ('audit')"
    )
    streamed.run("UPDATE orders SET note = 'later' WHERE id = 1")
    client = browser(streamed.user)
    form = client.get(NEW, {"server": streamed.server.pk, "transaction": transaction})
    assert "updated 5 rows in orders" in text(form).lower()
    owner = Database.objects.create(user=streamed.user, name="owner", sealed_url=streamed.database.sealed_url)
    (streamed.server.address,) = addresses_of(owner)
    streamed.server.save(update_fields=["address"])
    previewed = finish(client, submit(client, form, database=owner.pk))
    assert fields(client.get(form.wsgi_request.get_full_path()))["database"] == [str(owner.pk)]
    assert [ticked for _, ticked in boxes(previewed, "group").values()] == [True] * 3

    assert "Restore email, and keep the later note" in text(previewed)
    page = choose(client, previewed, group=values(previewed, "group", "email", "note"), **answer("restore"))
    assert "orders 5 to restore" in text(page)
    apply(client, page, "shop")
    assert streamed.run("SELECT note FROM orders WHERE email IS NOT NULL ORDER BY id") == [
        "later",
        *["old"] * 4,
    ]
    assert streamed.run("SELECT count(*) FROM visits WHERE page = 'audit'") == [1]


def test_form_reads_a_time_in_the_chosen_zone_and_the_recovery_links_to_it(streamed):
    (moment,) = streamed.run("SELECT clock_timestamp()")
    streamed.mistake("DELETE FROM orders WHERE id = 2")
    client = browser(streamed.user)
    client.cookies["pgbr_zone"] = "Asia/Tokyo"
    recovery = client.get(reverse("pitr-recover", args=[streamed.server.pk]))
    confirmation = submit(client, recovery, at=format_time(moment), mode="existing", tables="orders")
    form = client.get(link(confirmation, "Repair rows instead"))
    (at,) = fields(form)["at"]
    assert at.endswith(f"{moment:%S.%f}+09:00")
    page = finish(client, submit(client, form, at=at.removesuffix("+09:00")))
    assert "orders 1 to bring back" in text(page)


def test_form_with_two_sources_validates_only_the_selected_one(streamed):
    (moment,) = streamed.run("SELECT clock_timestamp()")
    streamed.mistake("DELETE FROM orders WHERE id = 2")
    stored_backup(streamed.database, streamed.server.storage)
    client = browser(streamed.user)
    form = client.get(NEW, {"database": streamed.database.pk})
    assert "Time: This field is required" in text(submit(client, form, backup="x"))
    refused = submit(client, form, source="backup", backup="x", at="never", timezone="")
    assert set(refused.context["form"].errors) == {"backup", "tables"}
    assert fields(refused)["at"] == ["never"]
    sent = submit(client, form, backup="x", at=format_time(moment), tables="orders")
    assert "orders 1 to bring back" in text(finish(client, sent))


def test_invalid_values_in_the_query_or_a_form_cause_no_server_error_or_markup(streamed):
    server, now = streamed.server.pk, format_time(streamed.run("SELECT clock_timestamp()")[0])
    transaction = streamed.mistake("DELETE FROM orders WHERE id = 2")
    backup, client = stored_backup(streamed.database, streamed.server.storage), browser(streamed.user)
    queries = (
        {"server": server, "transaction": transaction},
        {"server": server, "at": now, "source_database": "shop", "table": "orders", "column": "note"},
        {
            "backup": backup.pk,
            "database": streamed.database.pk,
            "like": "",
            "table": "orders",
            "until": "now",
        },
        {"server": server, "before": "1-0-3"},
    )
    forms = [client.get(NEW, query) for query in queries[:-1]]
    forms.append(client.get(decision(finish(client, submit(client, forms[0]))).action))
    forms.append(
        client.post(NEW, {"step": "select", "options": "", "server": server, "transaction": transaction})
    )
    for value in ("", "\0", "9" * 5000, "0001-01-01 00:00+23:00", "\u202e\r\n%s{}", TEXT):
        answers = [client.get(NEW, query | {name: value}) for query in queries for name in query]
        for form in forms:
            names = (*fields(form), "keep_columns", "keep_tables", "adjust_columns", "group", "private_key")
            answers += [submit(client, form, **{"step": "preview", name: value}) for name in names]
        for answer in answers:
            assert answer.status_code < 500
            assert injected_markup(answer.content.decode()) == []


@pytest.mark.parametrize(
    "query", ["transaction=1-0-3", "before=1-0-3", "at=2026-01-01T00:00Z&source_database=shop"]
)
def test_only_superusers_can_repair_from_a_servers_wal(streamed, user, query):
    Database.objects.update(user=user)
    client = browser(user)
    for method in (client.get, client.post):
        assert method(f"{NEW}?server={streamed.server.pk}&{query}").url == reverse("start-restore")
    posted = client.post(NEW, {"step": "select", "server": streamed.server.pk, "transaction": "1-0-3"})
    assert posted.url == reverse("start-restore")
    assert client.get(NEW, {"database": streamed.database.pk}).url == reverse("start-restore")
