"""Routine changes raise no alarm, and never hide another change."""

import re

import pytest
from django.urls import reverse

from jobs.guide.advice import advise
from jobs.guide.proposal import Situation
from jobs.models import ActivityEvent, LargeTransaction, RoutineRule
from tests.abuse.pages import Page
from tests.dashboard.management.conftest import call as call
from tests.dashboard.pages.conftest import browser
from tests.jobs.pitr.recorded import SEGMENT
from tests.jobs.pitr.test_guide import NAME, ago, delete, drop, guide
from tests.jobs.pitr.test_guide import root as root
from tests.jobs.pitr.test_guide import server as server
from tests.jobs.pitr.test_guide import shop as shop
from tests.jobs.pitr.test_guide import url as url

pytestmark = pytest.mark.django_db
DAY = 24 * 60


def change(server, minutes, table, **counts):
    """Return an unsaved transaction that changed one table."""
    rows = sum(counts.values())
    return LargeTransaction(
        server=server, timeline=1, commit_lsn=2 * SEGMENT - int(1000 * minutes) - 1, xid=1, time=ago(minutes),
        database_oid=16384, database_name=NAME, rows=rows, lost_rows=rows, is_drastic=False,
        tables=[{"schema": "public", "table": table, **counts}],
    )  # fmt: skip


def alarms(client):
    """Return the changes that the Overview shows unfolded."""
    shown = client.get(reverse("admin:index")).text.partition("Routine changes</summary>")[0]
    return re.findall(r'aria-label="Get the data back: (?:A transaction )?(.*?)"', shown)


def test_frequent_cleaner_does_not_displace_an_accident(shop, server, root):
    accident = delete(server, 241, 2000)
    LargeTransaction.objects.bulk_create(change(server, n / 2, "jobs", deleted=150) for n in range(1, 481))
    assert alarms(root) == ["deleted 2,000 rows from orders"]
    assert advise(shop, Situation.ROWS, by=server.user).recommended.transaction == accident.public_id


def test_frequent_truncation_does_not_displace_another(server, root):
    drop(server, "orders", 211, kind="truncate")
    for minutes in range(1, 210):
        drop(server, "staging", minutes, kind="truncate")
    assert alarms(root) == ["TRUNCATE public.orders"]


def test_cleaner_that_is_not_yet_routine_leaves_room_for_the_accident(shop, server, root):
    accident = delete(server, 30, 2000)
    LargeTransaction.objects.bulk_create(change(server, n, "jobs", deleted=150) for n in range(1, 20))
    assert "deleted 2,000 rows from orders" in alarms(root)
    assert accident.public_id in root.get(guide(shop, "rows")).text


def test_nightly_purge_of_varying_size_is_folded_away_but_a_larger_delete_is_not(server, root):
    for night, rows in enumerate((1500, 800, 1100)):
        change(server, night * DAY + 5, "sessions", deleted=rows).save()
    assert alarms(root) == []
    assert "deleted 1,500 rows from sessions" in root.get(reverse("admin:index")).text
    change(server, 1, "sessions", deleted=9000).save()
    assert alarms(root) == ["deleted 9,000 rows from sessions"]


def test_only_the_usual_number_of_oldest_partitions_is_dropped_routinely(server, root):
    for night in range(3):
        drop(server, f"events_{night}", night * DAY + 50, oldest_partition_of="public.events")
        drop(server, "tenant_17", night * DAY + 51)
    assert alarms(root) == ["DROP TABLE public.tenant_17"]
    for minutes in (1, 2):
        drop(server, f"events_new_{minutes}", minutes, oldest_partition_of="public.events")
    assert len(alarms(root)) == 3


def click(client, path, field):
    form = next(each for each in Page(client.get(path).text).forms if field in each.fields)
    return client.post(form.action, form.fields, follow=True)


def test_rule_covers_one_table_kind_and_size_and_can_be_removed(server, root, user):
    change(server, 9, "sessions", deleted=1000).save()
    assert "500 to 2,000 rows" in click(root, reverse("admin:index"), "mark").text
    change(server, 8, "sessions", deleted=1500).save()
    assert alarms(root) == []

    change(server, 7, "sessions", deleted=2001).save()
    change(server, 6, "sessions", updated=1000).save()
    change(server, 5, "orders", deleted=1000).save()
    drop(server, "sessions", 4, kind="truncate")
    cascade = change(server, 3, "sessions", deleted=1000)
    cascade.tables.append({"schema": "public", "table": "users", "deleted": 1})
    cascade.save()
    assert len(alarms(root)) == 5

    path = reverse("pitr-routine", args=[server.pk])
    assert browser(user).post(path, {"remove": RoutineRule.objects.get().pk}).status_code == 403
    LargeTransaction.objects.exclude(rows=1500).delete()
    click(root, reverse("pitr-server", args=[server.pk]), "remove")
    assert "deleted 1,500 rows from sessions" in alarms(root)
    audited = ActivityEvent.objects.filter(action__endswith="routine", user=server.user)
    assert sorted(each.action for each in audited) == ["mark routine", "unmark routine"]


def test_command_marks_lists_and_removes_rules(server, root, user, call):
    def routine(*arguments, by=server.user):
        return call("routine_changes", server.name, *arguments, "--user", by.username)

    point = drop(server, "report")
    assert routine("--mark", point.public_id, by=user).code == 2
    assert "DROP TABLE public.report" in routine("--mark", point.public_id).out
    assert alarms(root) == []
    (rule,) = routine("--json").objects
    assert routine("--remove", str(rule["id"])).code == 0
    assert alarms(root) == ["DROP TABLE public.report"]
    column = delete(server, 1, dropped_columns=[{"schema": "public", "table": "orders", "column": "a"}])
    for bad in (("--mark", "x"), ("--mark", column.public_id), ("--remove", "9" * 30), ("--remove", "x")):
        assert routine(*bad).code == 2, bad


@pytest.mark.parametrize("what", ["rows", "database"])
def test_nothing_is_recommended_among_several_changes_until_one_is_selected(shop, server, root, what):
    harmful = delete(server, 50)
    change(server, 30, "users", updated=300).save()
    change(server, 5, "products", updated=300).save()
    assert "Recommended" not in root.get(guide(shop, what)).text
    advice = advise(shop, Situation(what), by=server.user, incident=harmful.public_id)
    assert "deleted 500 rows from orders" in advice.recommended.title


@pytest.mark.parametrize("filled", ["prices", "archive"])
def test_rule_for_a_delete_with_inserts_does_not_cover_the_delete_alone(server, root, filled):
    def run_job(minutes):
        job = change(server, minutes, "prices", deleted=1000)
        if filled == "prices":
            job.tables[0]["inserted"] = 1000
        else:
            job.tables.append({"schema": "public", "table": filled, "inserted": 1000})
        job.save()

    run_job(9)
    marked = click(root, reverse("admin:index"), "mark")
    run_job(8)
    assert alarms(root) == []
    change(server, 7, "prices", deleted=1000).save()
    assert alarms(root) == ["deleted 1,000 rows from prices"]
    assert f"DELETE from public.prices with INSERT into public.{filled}" in marked.text


def reload(server, minutes, inserted, logged=5000):
    """Save a transaction that replaces 1,000 prices, and that also writes to a log."""
    job = change(server, minutes, "prices", deleted=1000, inserted=inserted)
    job.tables.append({"schema": "public", "table": "log", "inserted": logged})
    job.save()
    return job


@pytest.mark.parametrize(("inserted", "count"), [(1, 1), (399, 1), (400, 0), (1600, 0), (1601, 1)])
def test_rule_for_a_reload_requires_half_to_twice_the_inserts(server, root, inserted, count):
    reload(server, 9, 800)
    click(root, reverse("admin:index"), "mark")
    reload(server, 8, inserted)
    assert len(alarms(root)) == count


def test_nightly_reload_does_not_hide_one_that_inserts_one_row(server, root):
    for night in range(3):
        reload(server, night * DAY + 5, 800)
    assert alarms(root) == []
    reload(server, 1, 1)
    assert len(alarms(root)) == 1


def test_nightly_truncation_with_a_reload_does_not_hide_one_without(server, root):
    for night in range(3):
        point = drop(server, "prices", night * DAY + 5, kind="truncate")
        inserts = change(server, night * DAY + 5, "prices", inserted=800)
        inserts.commit_lsn, inserts.lost_rows = point.stop_lsn, 0
        inserts.save()
    assert alarms(root) == []
    drop(server, "prices", 1, kind="truncate")
    assert alarms(root) == ["TRUNCATE public.prices"]


def test_a_few_rows_in_another_table_may_vary(server, root):
    for night, logged in enumerate((12, 1, 4, 30, 2)):
        reload(server, night * DAY + 5, 800, logged)
    assert alarms(root) == []


@pytest.mark.parametrize("min_size", [500, 490])
def test_stored_rule_accepts_any_inserts_until_the_change_is_marked_again(server, root, call, min_size):
    RoutineRule.objects.create(
        server=server, database_name=NAME, kind="delete", min_size=min_size, max_size=2000,
        object_name="public.prices with INSERT into public.log and public.prices",
    )  # fmt: skip
    full, short = reload(server, 9, 800), reload(server, 8, 1)
    assert alarms(root) == []
    mark = "routine_changes", server.name, "--user", server.user.username, "--mark"
    assert "5,000 into public.log and 800 into public.prices" in call(*mark, full.public_id).out
    assert len(alarms(root)) == 1
    assert "or 5,000 into public.log and 1 into public.prices" in call(*mark, short.public_id).out
    assert alarms(root) == []
