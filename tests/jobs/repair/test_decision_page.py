"""A preview's page applies only what it has shown, and offers the next step for what it found."""

import html
import re

from django.db.models.functions import Now

from jobs.access.roles import Role, set_role
from jobs.models import RepairChunk, RestoreJob
from tests.dashboard.pages.conftest import browser
from tests.jobs.repair import ordering
from tests.jobs.repair.ordering import CONFLICT, IDS, MARKER
from tests.jobs.repair.ordering import backed_up as backed_up
from tests.jobs.repair.ordering import source as source
from tests.jobs.repair.ordering import streamed as streamed
from tests.jobs.repair.test_guided import guided
from tests.jobs.repair.test_pages import (
    NEW,
    apply,
    boxes,
    choose,
    decide,
    finish,
    link,
    preview,
    submit,
    text,
    values,
)
from tests.jobs.repair.test_period_pages import NOTES, back_up, preview_period

USERS = """
CREATE TABLE users (id serial PRIMARY KEY, name text);
CREATE TABLE cards (id int PRIMARY KEY, owner int REFERENCES users);
INSERT INTO users (name) VALUES ('ada'), ('mei'), ('tom'); INSERT INTO cards VALUES (1, 2)
"""
NAMES = "SELECT name FROM users ORDER BY id"


def with_users(shop, mistake):
    shop.run(USERS)
    shop.backup = back_up(shop)
    shop.run(mistake)
    return browser(shop.user)


def test_apply_with_other_ticks_than_those_shown_only_previews_them(backed_up):
    backed_up.run("UPDATE orders SET note = 'wrong' WHERE id = 1")
    client = browser(backed_up.user)
    page = preview_period(client, backed_up)
    deleted = values(page, "group", "deleted")
    for changes in ({"group": deleted}, {"keep_columns": "note"}, {"table": "public.orders"}):
        page = finish(client, decide(client, page, "go", word=backed_up.name, **changes))
        assert backed_up.run(NOTES) == ["wrong", "old", "old", "later"]
    apply(client, page, backed_up.name)
    assert backed_up.run(NOTES) == [*["old"] * 5, "later"]


def test_preview_of_an_earlier_release_offers_its_groups(backed_up):
    backed_up.run("UPDATE orders SET note = 'wrong', email = 'wrong' WHERE id = 1")
    client = browser(backed_up.user)
    path = preview_period(client, backed_up).wsgi_request.path
    row = RestoreJob.objects.get()
    del row.repair["result"]["parts"]
    row.save()
    page = client.get(path)
    apply(client, choose(client, page, group=values(page, "group", "email and note")), backed_up.name)
    assert backed_up.run(NOTES) == ["old", "old", "old", "later"]


def test_only_a_post_skips_the_form_and_a_migration_table_is_not_ticked(streamed):
    client = guided(streamed, "CREATE TABLE django_migrations (id int PRIMARY KEY)")
    found = streamed.mistake("DELETE FROM orders WHERE id = 3; INSERT INTO django_migrations VALUES (1)")
    address = f"{NEW}?server={streamed.server.pk}&transaction={found}"
    assert client.get(f"{address}&step=select").status_code == 200
    assert client.post(f"{NEW}?server={streamed.server.pk}", {"step": "select"}).status_code == 200
    assert not RestoreJob.objects.exists()
    page = finish(client, client.post(address, {"step": "select"}))
    apply(client, choose(client, page), "shop")
    assert streamed.run(IDS) == [1, 2, 3, 4, 5]
    assert streamed.run("TABLE django_migrations") == [1]


def test_form_narrows_a_transaction(streamed):
    found, client = streamed.mistake("DELETE FROM orders"), browser(streamed.user)
    form = client.get(NEW, {"server": streamed.server.pk, "transaction": found})
    apply(client, finish(client, submit(client, form, database=streamed.database.pk, where="id>3")), "shop")
    assert streamed.run(IDS) == [4, 5]


def test_preview_that_a_command_has_narrowed_is_applied_as_shown(backed_up):
    row = ordering.apply(backed_up.repair(preview=True), backed_up.user, preview=True, where=["id=3"])
    client = browser(backed_up.user)
    page = client.get(row.kind.url(row.pk))
    assert "Filter id" in text(page)
    assert "narrowed an earlier preview" in text(client.get(link(page, "Preview again")))
    apply(client, page, backed_up.name)
    assert backed_up.run(IDS) == [1, 3, 4, 5, 6]


def test_button_includes_the_referring_tables(backed_up):
    client = with_users(backed_up, "DELETE FROM cards; DELETE FROM users WHERE id = 2")
    page = preview(client, backed_up, tables="users")
    assert "public.cards. Include these tables" in text(page)
    apply(client, finish(client, decide(client, page, "referring")), backed_up.name)
    assert backed_up.run("SELECT name FROM cards JOIN users ON users.id = owner") == ["mei"]


def test_statements_that_come_first_keep_new_rows_from_taking_old_keys(backed_up):
    client = with_users(backed_up, "TRUNCATE users RESTART IDENTITY CASCADE")
    page = preview(client, backed_up, tables="users")
    above = page.text.partition("Brings back")[0]
    backed_up.run(html.unescape(re.search("<pre[^>]*>(.*?)</pre>", above, re.S)[1]))
    backed_up.run("INSERT INTO users (name) VALUES ('new')")
    apply(client, page, backed_up.name)
    assert backed_up.run(NAMES) == ["ada", "mei", "tom", "new"]


def test_conflict_of_reused_keys_has_its_remedy_beside_it(backed_up):
    client = with_users(
        backed_up, "TRUNCATE users RESTART IDENTITY CASCADE; INSERT INTO users DEFAULT VALUES"
    )
    page = preview(client, backed_up, tables="users", columns="name")
    assert list(boxes(page, "trust_keys").values()) == [("on", False)]
    apply(client, choose(client, page, trust_keys="on"), backed_up.name)
    assert backed_up.run(NAMES) == ["ada"]


def test_inserted_row_that_stays_is_shown_beside_the_returning_one(backed_up):
    client = with_users(backed_up, "DELETE FROM cards; INSERT INTO cards VALUES (7, 2)")
    page = preview_period(client, backed_up, tables="cards")
    assert "a row with the same values was inserted later" in text(page)
    page = choose(
        client, page, allow_duplicates="on", group=[value for value, _ in boxes(page, "group").values()]
    )
    assert "Insert for mei 1 2 Newer row, stays 7 2" in text(page)


def test_skipped_rows_are_downloaded_only_by_those_who_may_see_them(backed_up, other_user):
    backed_up.run(CONFLICT)
    client = browser(backed_up.user)
    page = preview(client, backed_up)
    done = apply(client, page, backed_up.name, skip_conflicts="on")
    for shown in (page, done):
        address = link(shown, "Download")
        file = client.get(address)
        assert "no-store" in file["Cache-Control"]
        assert file["Content-Disposition"].startswith("attachment")
        assert f"{MARKER}-2" in file.text
        assert f"{MARKER}-3" not in file.text
        assert "too many to keep" not in text(shown)

    row = RestoreJob.objects.get(mode="repair")
    row.repair["result"]["conflicts"][0]["rows"] = 9
    row.save()
    assert "the file has only 1 of 9" in text(client.get(done.wsgi_request.path))
    assert browser(other_user).get(address).status_code == 404
    set_role(backed_up.user, Role.VIEWER)
    assert client.get(address).status_code == 403
    set_role(backed_up.user, Role.OPERATOR)
    RepairChunk.objects.update(expires_at=Now())
    assert client.get(address).url == done.wsgi_request.path


def test_preview_of_all_changes_of_a_period_keeps_them_ticked(backed_up):
    backed_up.run("UPDATE orders SET note = 'wrong' WHERE id = 1")
    client = browser(backed_up.user)
    page = choose(client, preview_period(client, backed_up), table="public.orders")
    assert {is_ticked for _, is_ticked in boxes(page, "group").values()} == {True}
    apply(client, page, backed_up.name)
    assert backed_up.run(NOTES) == [*["old"] * 5, "later"]
