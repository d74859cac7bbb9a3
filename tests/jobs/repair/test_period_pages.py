"""The dashboard's pages for periods, several transactions, groups and counters."""

from django.urls import reverse

from jobs import services
from jobs.access.roles import Role, set_role
from jobs.models import RecoveryPoint, RestoreJob
from jobs.times import format_time
from tests.dashboard.pages.conftest import browser, stored_backup
from tests.jobs.pitr import base_backups
from tests.jobs.repair.ordering import IDS, MARKER
from tests.jobs.repair.ordering import backed_up as backed_up
from tests.jobs.repair.ordering import source as source
from tests.jobs.repair.ordering import streamed as streamed
from tests.jobs.repair.test_pages import (
    NEW,
    answer,
    apply,
    boxes,
    choose,
    decide,
    decision,
    fields,
    finish,
    link,
    preview,
    submit,
    text,
    values,
)

NOTES = "SELECT note FROM orders ORDER BY id"


def preview_period(client, shop, until="now", **changes):
    query = {"backup": shop.backup.pk, "database": shop.database.pk, "table": "orders", "until": until}
    return finish(client, submit(client, client.get(NEW, query), **changes))


def back_up(shop):
    services.enqueue_backup(shop.database, {}, by=shop.user)
    return base_backups.start_queued().result()


def test_period_reverts_only_the_ticked_group_and_shows_its_value_only_to_operators(backed_up):
    backed_up.run(f"UPDATE orders SET note = '<b>{MARKER}' WHERE id IN (1, 4, 5)")
    client = browser(backed_up.user)
    page = preview_period(client, backed_up)
    path, groups = page.wsgi_request.path, boxes(page, "group")
    notes = f"note changed (3 rows, most common new value: &lt;b&gt;{MARKER})"
    assert {label: ticked for label, (_, ticked) in groups.items()} == {
        notes: False,
        "deleted (2 rows)": False,
    }
    assert f"Action id email note Update 1 {MARKER}-1 old old current <b>{MARKER}" in text(page)
    assert MARKER not in client.get(path, headers={"X-Pgbr-Live": "1"}).text

    assert "Select at least one change" in text(decide(client, page, "go", word=backed_up.name))
    assert decide(client, page, "go", word=backed_up.name, group="unknown").status_code == 400
    assert RestoreJob.objects.count() == 1

    chosen = choose(client, page, group=groups[notes][0])
    assert "orders 3 to restore" in text(chosen)
    done = apply(client, chosen, backed_up.name)
    assert (backed_up.run(IDS), backed_up.run(NOTES)) == ([1, 4, 5, 6], ["old", "old", "old", "later"])
    assert "Period from shop" in text(done)

    backed_up.run("UPDATE orders SET note = 'again' WHERE id = 1")
    again = finish(client, submit(client, client.get(link(done, "Preview again"))))
    assert "orders 1 to restore" in text(again)

    set_role(backed_up.user, Role.VIEWER)
    seen = client.get(path)
    assert "3 rows of public.orders: note changed" in text(seen)
    assert (MARKER in seen.text, boxes(seen, "group")) == (False, {})


def test_preview_has_only_the_conflicts_and_counters_of_the_ticked_groups(backed_up):
    backed_up.run(
        "CREATE TABLE accounts (id int PRIMARY KEY, balance int, price int);"
        "INSERT INTO accounts SELECT n, 100, 5 FROM generate_series(1, 3) n"
    )
    backed_up.backup = back_up(backed_up)
    backed_up.run("UPDATE accounts SET balance = 90 WHERE id < 3; UPDATE accounts SET price = 6 WHERE id = 3")
    later = back_up(backed_up)
    backed_up.run("UPDATE accounts SET balance = 97 WHERE id = 1; UPDATE accounts SET price = 7 WHERE id = 3")
    client = browser(backed_up.user)
    page = preview_period(client, backed_up, later.pk, tables="accounts", only="updated")
    again = fields(client.get(link(page, "Preview again")))
    assert (again["until"], again["only"]) == ([str(later.pk)], ["updated"])

    (fee,) = (value for label, (value, _) in boxes(page, "group").items() if "balance" in label)
    form = choose(client, page, group=fee)
    assert "price was changed again" not in text(form)
    assert "right for a total that later writes added to" in text(form)
    counter = "public.accounts.balance"
    adjusted = choose(client, form, **answer("adjust"))
    assert "balance was changed again" in text(choose(client, adjusted, adjust_columns=[]))
    done = apply(client, adjusted, backed_up.name)
    assert backed_up.run("SELECT ARRAY[balance, price] FROM accounts ORDER BY id") == [
        [107, 5],
        [100, 5],
        [100, 7],
    ]
    assert fields(client.get(link(done, "Preview again")))["adjust_columns"] == [counter]


def test_applied_preview_links_to_its_repair_until_that_is_undone(backed_up):
    client = browser(backed_up.user)
    page = preview(client, backed_up)
    path = page.wsgi_request.path
    done = apply(client, page, backed_up.name)
    applied = client.get(path)
    assert ("Nothing has been changed" in text(applied), decision(applied)) == (False, None)
    assert (link(applied, "Open the repair"), link(done, "Open the preview")) == (
        done.wsgi_request.path,
        path,
    )

    client.post(link(done, "Undo"), {"word": backed_up.name})
    undone = client.get(path)
    assert ("Nothing has been changed" in text(undone), link(undone, "Open the repair")) == (True, None)
    apply(client, undone, backed_up.name)
    assert backed_up.run(IDS) == [1, 2, 3, 4, 5, 6]


def test_page_of_a_preview_from_release_1_1_opens_and_can_be_previewed_again(backed_up):
    client = browser(backed_up.user)
    path = preview(client, backed_up).wsgi_request.path
    row = RestoreJob.objects.get()
    for key in ("transactions", "until", "period", "only", "where_new_columns", "adjust_columns", "groups"):
        del row.repair[key]
    del row.repair["result"]["groups"], row.repair["result"]["counters"], row.repair["result"]["parts"]
    row.save()
    page = client.get(path)
    assert fields(client.get(link(page, "Preview again")))["tables"] == ["orders"]
    apply(client, page, backed_up.name)
    assert backed_up.run(IDS) == [1, 2, 3, 4, 5, 6]


def test_form_names_a_periods_options_by_their_labels_and_hides_other_accounts_backups(backed_up, other_user):
    client = browser(backed_up.user)
    form = client.get(NEW, {"backup": backed_up.backup.pk, "table": "orders"})
    for changes, error in (
        ({"only": "inserted"}, "needs the end of a period. Add “End of the period”."),
        ({"where_new": "note", "until": "now"}, "“Filter by new values” must have the form"),
        ({"adjust_columns": "id"}, "“Counters to adjust” needs the mistake's difference"),
        (
            {"until": backed_up.backup.pk},
            "End of the period: The period starts and ends with the same backup",
        ),
        ({"until": "time"}, "End of the period: Select a valid choice"),
    ):
        assert error in text(submit(client, form, **changes))
    theirs = services.register(other_user, "theirs", backed_up.url, by=other_user)
    foreign = stored_backup(theirs, backed_up.backup.copies.get().storage)
    assert client.get(NEW, {"backup": backed_up.backup.pk, "until": foreign.pk}).status_code == 404
    assert not RestoreJob.objects.exists()


def test_posted_transactions_are_reverted_together_and_a_migration_table_is_kept(streamed):
    streamed.run("CREATE TABLE django_migrations (id int PRIMARY KEY)")
    ids = [streamed.mistake(f"UPDATE orders SET note = 'wrong' WHERE id = {row}") for row in (1, 2)]
    ids.append(streamed.mistake("DELETE FROM orders WHERE id = 3; INSERT INTO django_migrations VALUES (1)"))
    client, listing = browser(streamed.user), reverse("pitr-transactions", args=[streamed.server.pk])
    selection = {"step": "select", "options": "", "server": streamed.server.pk}
    for wrong in ([], ["x"], [",".join([ids[0]] * 10_001)]):
        assert client.post(NEW, selection | {"transaction": wrong}).url == listing
    form = client.post(NEW, selection | {"transaction": [",".join(ids[:2]), ids[2]]})
    assert (form.status_code, "Revert 3 transactions" in text(form)) == (200, True)
    page = finish(client, submit(client, form, database=streamed.database.pk))
    assert "Transactions 3" in text(page)
    assert "Revert 3 transactions" in text(client.get(link(page, "Preview again")))
    groups = boxes(page, "group")
    assert [ticked for _, ticked in groups.values()] == [True, True, False]
    done = apply(client, choose(client, page, group=values(page, "group", "note")), "shop")
    assert (streamed.run(NOTES), streamed.run("TABLE django_migrations")) == (["old"] * 4, [1])
    assert link(client.post(listing, {"min_rows": "1"}), "Partly reverted") == done.wsgi_request.path


def test_period_from_a_recovery_point_to_a_time_is_previewed_again_with_both(streamed):
    streamed.run("TRUNCATE orders")
    streamed.run("INSERT INTO visits VALUES ('c')")
    (end,) = streamed.run("SELECT clock_timestamp()")
    streamed.mistake("INSERT INTO orders VALUES (9, 'later', 'later')")
    point, client = RecoveryPoint.objects.get(table_name="orders"), browser(streamed.user)
    form = client.get(NEW, {"server": streamed.server.pk, "before": point.public_id})
    assert f"Just before {point}" in text(form)
    period = {"database": streamed.database.pk, "until": "time"}
    assert "End time: Enter the time" in text(submit(client, form, **period))
    page = finish(client, submit(client, form, **period, until_at=format_time(end)))
    again = finish(client, submit(client, client.get(link(page, "Preview again"))))
    first, second = RestoreJob.objects.all()
    assert (first.repair["until"], first.recovery["before"]) == (second.repair["until"], point.public_id)
    assert second.recovery["before"] == point.public_id
    apply(client, again, "shop", group=values(again, "group", "deleted"))
    assert streamed.run(IDS) == [1, 2, 3, 4, 5, 9]
