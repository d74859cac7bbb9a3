"""Every request that changes data on a PostgreSQL server, through each interface that offers it.

Without a confirmation, no job is queued and the server stays as it is. A configuration file cannot make these
requests. test_interfaces_agree.py covers recoveries.
"""

from concurrent.futures import ThreadPoolExecutor

import pytest
from django.contrib.auth.models import User

from dashboard.wiring.handlers import KindProcessor
from jobs import services
from jobs.access.secrets import encrypt
from jobs.connections.conninfo import conninfo_for
from jobs.models import Database, MigrationJob, QueuedJob
from jobs.models.queue import IN_QUEUE
from jobs.queue.claim import claim
from jobs.worker.runner import JobRun
from tests import servers
from tests.dashboard.management.conftest import call as call
from tests.jobs.pitr.recovering import run_queued
from tests.jobs.repair.ordering import IDS
from tests.jobs.repair.ordering import backed_up as backed_up
from tests.jobs.restore.conftest import completed, databases
from tests.jobs.services.changes import Change, Requester, has
from tests.jobs.services.interfaces import as_api_request, as_command, as_form

SENDERS = {"page": as_form, "command": as_command, "api": as_api_request}
pytestmark = pytest.mark.slow

is_queued = has(QueuedJob, status__in=IN_QUEUE)


class Operator(Requester):
    """The owner of `shop`, who makes each request first without a confirmation and then with one."""

    def __init__(self, shop, interface, call):
        super().__init__(shop.user, call)
        self.shop, self.interface = shop, interface

    def start(self, path, request, name):
        send = SENDERS[self.interface]
        said = send(self.shop.user, path, request)
        assert not is_queued(), said
        said = send(self.shop.user, path, request | {"confirm": name})
        assert is_queued(), said

    def confirm(self, change):
        said = self.make(change, self.interface)
        assert not change.is_made(), said
        said = self.make(change, self.interface, confirmed=True)
        assert change.is_made(), said

    def act(self, row, page, command, operation, is_made, name=None):
        page, api = f"jobs/{row._meta.model_name}/{row.pk}/{page}", f"POST /jobs/{row.pk}/{operation}"
        self.confirm(
            Change(is_made, (page, {}), f"{command} {row.pk}", (api, {}), name=name or row.target_name)
        )

    def undo_redo_and_drop(self, row, is_kept):
        after = self.shop.run(IDS)
        self.act(row, "undo", "undo", "undo", lambda: self.shop.run(IDS) == [1, 4, 5, 6])
        self.act(row, "redo", "undo --redo", "redo", lambda: self.shop.run(IDS) == after)
        row.refresh_from_db()
        self.act(row, "drop", "undo --drop", "drop-previous", lambda: not is_kept(), row.kept_name)


@pytest.fixture(params=SENDERS)
def operator(request, backed_up, call):
    server = servers.get(17)
    # Replacing a database needs CREATEDB, and commands act as the superuser.
    Database.objects.update(sealed_url=encrypt(server.url(backed_up.name, servers.RESTORER)))
    User.objects.update(is_superuser=True)
    backed_up.database.refresh_from_db()
    yield Operator(backed_up, request.param, call)
    for name in databases(server):
        if name.startswith(f"{backed_up.name}_"):
            server.drop_database(name)


def test_a_restore_and_its_undo_redo_drop_and_rerun_need_a_confirmation(operator, backed_up):
    operator.start("restores", {"backup": "latest:shop", "into": "shop"}, backed_up.name)
    row = completed(run_queued())
    operator.undo_redo_and_drop(row, lambda: row.kept_name in databases(servers.get(17)))
    operator.act(row, "again", "job rerun", "rerun", is_queued)


def test_a_repair_and_its_undo_redo_and_drop_need_a_confirmation(operator, backed_up):
    preview = backed_up.repair(preview=True).pk
    page = f"jobs/repair/{preview}/apply", {"step": "go", "keep_bookkeeping": "on", "merge_values": "on"}
    api = f"POST /repairs/{preview}/apply", {}
    operator.confirm(Change(is_queued, page, f"repair shop --apply {preview}", api, name=backed_up.name))
    kept = "SELECT tablename FROM pg_tables WHERE schemaname LIKE 'pgbr%'"
    operator.undo_redo_and_drop(completed(run_queued()), lambda: backed_up.run(kept))

    if operator.interface != "page":  # The pages always preview first.
        body = {"database": "shop", "backup": "latest:shop", "options": {"tables": ["orders"]}}
        command = "repair shop --from latest --table orders"
        operator.confirm(Change(is_queued, None, command, ("POST /repairs", body), name=backed_up.name))


def test_a_migration_and_its_rerun_and_switch_over_need_a_confirmation(operator, backed_up):
    user, target = backed_up.user, f"{backed_up.name}_new"
    server = servers.get(17)
    server.create_database(target)
    services.register(user, "new", server.url(target, servers.RESTORER), by=user)
    operator.start("migrations", {"source": "shop", "target": "new", "mode": "replace"}, target)
    (job,) = claim("migration", 1, "tests")
    with ThreadPoolExecutor() as pool:
        pool.submit(JobRun(job, KindProcessor()).run).result()
    row = completed(MigrationJob.objects.get())
    operator.act(row, "again", "job rerun", "rerun", is_queued)
    services.cancel_job(QueuedJob.objects.get(status__in=IN_QUEUE).pk, by=user)

    def is_switched():
        return conninfo_for(Database.objects.get(name="shop")).dbname == target

    if operator.interface == "page":  # It asks for no name, but lost writes need a checkbox.
        backed_up.run("DELETE FROM orders")
        for fields in ({}, {"ignore_writes": "on"}):
            operator.make(Change(is_switched, (f"jobs/migrationjob/{row.pk}/switch_over", fields)), "page")
            assert is_switched() == bool(fields)
    else:
        operator.act(row, "switch_over", "database switch-over", "switch-over", is_switched, "shop")
