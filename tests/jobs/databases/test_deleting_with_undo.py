"""A database stays in pgbr while a job keeps data for Undo on its server, unless the user accepts that."""

import pytest

from jobs.migrate.enqueue import MigrationOrder
from jobs.models import ActivityEvent, Database
from tests import servers
from tests.dashboard.api.conftest import client_for
from tests.dashboard.config.conftest import apply as apply
from tests.dashboard.management.conftest import call as call
from tests.jobs.restore.conftest import backups as backups
from tests.jobs.restore.conftest import completed, databases, number
from tests.jobs.restore.conftest import folder as folder
from tests.jobs.restore.conftest import restores as restores
from tests.jobs.restore.conftest import tool_folders as tool_folders

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]
TABLE = "CREATE TABLE notes AS SELECT 'old' AS body"


@pytest.fixture
def job(request, restores):
    """A job that has overwritten the database "shop", and can be undone."""
    server, kind = servers.get(17), getattr(request, "param", "replace")
    name = restores.target(server, TABLE)
    shop = restores.backups.register(server.superuser_url(name), "shop")
    backup = restores.backups.of(shop, {})
    server.execute("UPDATE notes SET body = 'live'", name)
    if kind == "migration":
        source = server.superuser_url(restores.target(server, TABLE))
        return completed(restores.migrate(MigrationOrder(source, shop, "replace", name)))
    flags = {"tables": ["notes"]} if kind == "existing" else {}
    return completed(restores.take(shop, backup, kind, name, flags))


@pytest.mark.parametrize("job", ["replace", "existing", "migration"], indirect=True)
def test_deleting_is_refused_until_the_kept_data_is_dropped(job, user, call):
    confirmed = ("--yes", "--user", user.username)
    refused = call("delete_database", "shop", *confirmed)
    assert refused.code == 2
    assert job.kept_name in refused.err

    assert call("undo", str(job.pk), *confirmed).code == 0
    assert number(servers.get(17), job.target_name, "TABLE notes") == "live"
    assert call("undo", str(job.pk), "--drop", *confirmed).code == 0
    assert call("delete_database", "shop", *confirmed).code == 0


@pytest.mark.parametrize("interface", ["command", "api", "page"])
def test_the_risk_is_accepted_by_name(job, user, call, client, interface):
    client.force_login(user)
    page = f"/admin/jobs/database/{job.database_id}/delete/"
    assert 'name="accept" value="undo-lost"' in client.get(page).text

    for accept, remains in (([], True), (["undo-lost"], False)):
        if interface == "command":
            call(
                "delete_database",
                "shop",
                "--yes",
                "--user",
                user.username,
                *(f"--accept={n}" for n in accept),
            )
        elif interface == "api":
            client_for(user).delete("/databases/shop?confirm=shop" + "".join(f"&accept={n}" for n in accept))
        else:
            client.post(page, {"word": "shop", "accept": accept})
        assert Database.objects.exists() == remains

    assert ActivityEvent.objects.get(action="delete").detail["accept"] == ["undo-lost"]
    assert job.kept_name in databases(servers.get(17))


def test_pruning_a_file_keeps_the_database(job, user, apply):
    options = ("--prune", "--user", user.username)
    Database.objects.update(managed_by="pgbr.toml")
    pruned = apply('[databases.other]\nurl = ""', *options)
    assert job.kept_name in pruned.out
    assert Database.objects.filter(name="shop").exists()
