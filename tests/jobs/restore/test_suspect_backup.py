"""A backup that failed its drill or lost rows overwrites no database, until the user accepts that risk."""

import re
import shlex
from dataclasses import dataclass

import pytest

from jobs import services
from jobs.backup.anomalies import acknowledge_alarm
from jobs.errors import InvalidValue
from jobs.models import ActivityEvent, BackupJob, Database, QueuedJob, RestoreJob
from jobs.restore.enqueue import RestoreOrder
from tests import servers
from tests.dashboard.api.conftest import client_for
from tests.dashboard.management.conftest import call as call
from tests.dashboard.management.conftest import manage as manage
from tests.dashboard.pages.forms import Form
from tests.jobs.restore.conftest import Restores, completed, number

pytestmark = pytest.mark.slow
LOST = "backup-lost-rows"
FILL = "INSERT INTO orders SELECT generate_series(1, 100)"
TABLES = f"CREATE TABLE orders (n int); CREATE TABLE notes AS SELECT 'old' AS body; {FILL}"
REPLACE = ("enqueue_restore", "latest:shop", "--into", "shop", "--mode", "replace", "--yes")


@dataclass
class Shop:
    restores: Restores
    server: servers.TestServer
    name: str
    database: Database

    def backup_after(self, statement) -> BackupJob:
        self.server.execute(statement, self.name)
        return self.restores.backups.of(self.database, {})

    def restore(self, backup, mode="replace", flags=None) -> RestoreJob:
        return self.restores.take(self.database, backup, mode, self.name, flags)

    def orders(self):
        return number(self.server, self.name, "SELECT count(*) FROM orders")

    def finish(self) -> RestoreJob:
        return self.restores.finish(QueuedJob.objects.get(status="pending").pk)


@pytest.fixture
def shop(restores):
    server = servers.get(17)
    name = restores.target(server, TABLES)
    return Shop(restores, server, name, restores.backups.register(server.superuser_url(name), "shop"))


@pytest.fixture
def good(shop):
    return shop.backup_after("SELECT")


@pytest.fixture
def emptied(shop, good):
    """The newest backup lacks the orders, which the live database has again."""
    backup = shop.backup_after("TRUNCATE orders")
    shop.server.execute(FILL, shop.name)
    return backup


def names(row):
    return [risk.name for risk in row.found_risks]


def assert_accepted(shop, row, action="restore"):
    assert [(risk.name, risk.accepted) for risk in completed(row).found_risks] == [(LOST, True)]
    assert ActivityEvent.objects.get(action=action, detail__job=str(row.pk)).detail["accept"] == [LOST]
    assert shop.orders() == 0


def printed_command(text):
    """Return the arguments of the last command that a message quotes."""
    words = shlex.split(re.findall(r"run `([^`]+)`", text)[-1])
    return words[next(at for at, word in enumerate(words) if word.endswith(("pgbr", "manage.py"))) + 1 :]


def test_every_backup_after_a_loss_stops_and_names_the_last_good_one(shop, good):
    alerted = shop.backup_after("TRUNCATE orders")
    later = shop.backup_after("INSERT INTO orders VALUES (101)")
    shop.server.execute(FILL, shop.name)

    for backup, mode, flags in ((alerted, "replace", {}), (later, "existing", {"tables": ["orders"]})):
        row = shop.restore(backup, mode, flags)
        assert names(row) == [LOST]
        assert f"The newest good backup is {good.id}" in row.error
        assert shop.orders() == 101


def test_a_dropped_table_is_found_behind_an_alert_that_is_not_about_rows(shop, good):
    grown = shop.backup_after("SELECT")
    BackupJob.objects.filter(pk=grown.pk).update(alarm=["The backup is 9 bytes. The previous one was 1."])
    shop.backup_after("ALTER TABLE orders RENAME TO kept")
    row = shop.restore(shop.backup_after("SELECT"))
    assert row.found_risks[0].objects == ["public.orders"]
    assert f"The newest good backup is {grown.id}" in row.error


def test_other_tables_new_databases_and_backups_with_the_rows_meet_no_risk(shop, good, emptied, user):
    refilled = shop.backup_after("SELECT")
    copy = shop.restores.name()
    rows = [
        shop.restore(emptied, "existing", {"tables": ["notes"]}),
        shop.restores.take(shop.restores.at(shop.server, copy, servers.SUPERUSER), emptied, "new", copy),
        shop.restore(refilled),
        shop.restore(good),
    ]
    assert "unacknowledged anomaly alert" in " ".join(rows[1].warnings)
    assert shop.orders() == 100
    acknowledge_alarm(emptied, by=user)
    rows.append(shop.restore(emptied))
    assert [names(completed(row)) for row in rows] == [[]] * 5


def test_a_backup_that_failed_its_drill_stops_until_that_is_accepted(shop, good, user):
    failed = [shop.backup_after("UPDATE notes SET body = 'failed'") for _ in range(2)]
    BackupJob.objects.exclude(pk=good.pk).update(proof="failed")
    shop.server.execute("UPDATE notes SET body = 'live'", shop.name)

    row = shop.restore(failed[-1])
    assert f"The newest good backup is {good.id}" in row.error
    assert number(shop.server, shop.name, "TABLE notes") == "live"

    services.rerun_job(row.pk, by=user, confirmed=True, accept=["failed-drill"])
    completed(shop.finish())
    assert number(shop.server, shop.name, "TABLE notes") == "failed"


def test_the_check_prints_a_command_that_accepts_and_yes_accepts_nothing(shop, emptied, user, manage):
    shop.server.execute("INSERT INTO notes VALUES ('later')", shop.name)
    replace = (*REPLACE, "--user", user.username)
    refused = manage(*replace)
    assert refused.code == 2
    assert not QueuedJob.objects.filter(queue="restore").exists()

    checked = manage(*replace, "--check")
    assert checked.code == 1
    assert printed_command(checked.out) == printed_command(refused.err)
    accepted = manage(*printed_command(checked.out), "--check")
    assert accepted.out.count("\n  ") == checked.out.count("\n  ")  # The risk has hidden no finding.

    assert manage(*printed_command(checked.out)).code == 0
    assert_accepted(shop, shop.finish())


def test_the_api_accepts_by_name(shop, emptied, user):
    api = client_for(user)
    body = {"backup": "latest:shop", "into": "shop", "mode": "replace", "confirm": shop.name}
    refused = api.post("/restores", body)
    assert refused.status_code == 409
    assert f"`accept: {LOST}`" in refused.text
    assert api.post("/restores", body | {"accept": ["all"]}).status_code == 422
    assert api.post("/restores", body | {"accept": ["failed-drill"]}).status_code == 409

    assert api.post("/restores", body | {"accept": [LOST]}).status_code == 202
    assert_accepted(shop, shop.finish())


def test_the_form_has_an_unticked_box(shop, emptied, user, client):
    client.force_login(user)
    url = f"/admin/jobs/backupjob/{emptied.pk}/restore/"
    page = client.get(f"{url}?check=1").text
    assert f'name="accept" value="{LOST}"' in page
    sent = Form(page).sent("go", word=shop.name)
    client.post(url, sent)
    assert not QueuedJob.objects.filter(queue="restore").exists()

    client.post(url, sent | {"accept": [LOST]})
    assert_accepted(shop, shop.finish())


def test_python_accepts_by_name_and_a_rerun_asks_again(shop, emptied, user):
    def enqueue(*accept):
        order = RestoreOrder(shop.database, "replace", shop.name, backup=emptied, accept=accept)
        return services.enqueue_restore(order, by=user)

    with pytest.raises(InvalidValue, match=LOST):
        enqueue("all")
    first = shop.restores.finish(enqueue(LOST))
    assert_accepted(shop, first)
    shop.server.execute(FILL, shop.name)

    services.rerun_job(first.pk, by=user, confirmed=True)
    assert shop.finish().status == "failed"
    assert shop.orders() == 100


@pytest.mark.parametrize("interface", ["command", "page", "api"])
def test_a_job_that_the_worker_stopped_leads_to_accepting(shop, emptied, user, client, call, interface):
    stopped = shop.restore(emptied)
    if interface == "command":
        waited = call("wait_job", str(stopped.pk), "--user", user.username)
        assert waited.code == 1
        assert call(*printed_command(waited.err), "--yes").code == 0
    elif interface == "page":
        client.force_login(user)
        link = re.search(r'href="([^"]+)">review the risks', client.get(stopped.kind.url(stopped.pk)).text)[1]
        assert f'name="accept" value="{LOST}"' in client.get(link).text
        client.post(link, {"word": shop.name, "accept": LOST})
    else:
        client_for(user).post(f"/jobs/{stopped.pk}/rerun", {"confirm": shop.name, "accept": [LOST]})
    assert_accepted(shop, shop.finish(), "rerun")


def test_detached_and_attached_partitions_are_no_loss_of_rows(shop):
    shop.backup_after("""CREATE TABLE events (n int) PARTITION BY RANGE (n);
        CREATE TABLE old PARTITION OF events FOR VALUES FROM (1) TO (91);
        CREATE TABLE recent PARTITION OF events DEFAULT; INSERT INTO events TABLE orders""")

    detached = shop.backup_after("ALTER TABLE events DETACH PARTITION old")
    assert detached.alarm is None
    assert completed(shop.restore(detached)).risks is None
    assert number(shop.server, shop.name, "SELECT count(*) FROM old") == 90

    shop.backup_after("SELECT")
    attach = "ALTER TABLE events ATTACH PARTITION old FOR VALUES FROM (1) TO (91)"
    assert shop.backup_after(attach).alarm is None
    # The detached rows must not make up for those of another table.
    emptied = shop.backup_after("ALTER TABLE events DETACH PARTITION old; DELETE FROM orders WHERE n > 10")
    assert emptied.alarm == ["Table public.orders has only 10 rows. It had 100 rows."]
