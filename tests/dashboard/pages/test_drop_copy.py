"""Dropping the new database of a restore or migration from the job's page."""

from __future__ import annotations

import threading
from html import unescape
from uuid import UUID

import psycopg
import pytest
from django.contrib.auth.models import User
from django.test import Client
from django.urls import reverse

from dashboard.wiring.handlers import KindProcessor
from jobs.access.secrets import encrypt
from jobs.models import ActivityEvent, Database, MigrationJob, RestoreJob
from jobs.queue.claim import claim
from jobs.switch_over.operations import switch_over
from jobs.target.undo_state import TargetJob
from jobs.worker.runner import JobRun
from tests import servers
from tests.dashboard.management.conftest import Call, call
from tests.dashboard.management.targets import DDL, MakeTarget, make_target
from tests.servers import RESTORER

__all__ = ["call", "make_target"]

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]


def run(call: Call, queue: str, *arguments: str) -> str:
    said = call(f"enqueue_{queue}", *arguments)
    assert said.code == 0, said
    (job,) = claim(queue, 1, "tests")
    thread = threading.Thread(target=JobRun(job, KindProcessor()).run, daemon=True)
    thread.start()
    thread.join(180)
    return str(job.id)


def url(row: TargetJob, step: str) -> str:
    return reverse(f"admin:jobs_{row._meta.model_name}_{step}", args=[row.pk])


def drop(client: Client, row: TargetJob) -> str:
    response = client.post(url(row, "drop_copy"), {"word": row.target_name}, follow=True)
    return unescape(response.content.decode())


def test_copy_is_dropped_only_while_it_is_the_jobs_own_unused_database(
    make_target: MakeTarget, call: Call, root: Client, other_user: User
) -> None:
    shop = make_target("shop", DDL, protected=True)
    server, name = shop.server, f"{shop.name} copy"
    backup = run(call, "backup", "shop")
    row = RestoreJob.objects.get(pk=run(call, "restore", backup, "--into=shop", f"--as={name}", "--mode=new"))
    assert url(row, "drop_copy") in root.get(url(row, "change")).content.decode()
    assert root.post(url(row, "drop_copy"), {"word": "yes"}).status_code == 400

    with psycopg.connect(server.url(name, RESTORER)) as application:
        assert "because it is in use" in drop(root, row)
        assert application.execute("SELECT count(*) FROM orders").fetchone() == (50,)

    address = server.url(name, RESTORER)
    alias = address.replace("127.0.0.1", "localhost")
    assert alias != address
    for added_as, protected, reason in ((address, False, "has been added"), (alias, True, "is protected")):
        added = Database.objects.create(
            user=other_user, name="live", sealed_url=encrypt(added_as), protected=protected
        )
        assert f"because it {reason}" in drop(root, row)
        added.delete()

    shop.run(f'ALTER DATABASE "{name}" RENAME TO "{name} 2"')
    assert "has been renamed" in drop(root, row)
    server.create_database(name, RESTORER)
    assert "no longer the database that this job created" in drop(root, row)
    assert shop.databases() == [shop.name, name, f"{name} 2"]
    server.drop_database(name)
    shop.run(f'ALTER DATABASE "{name} 2" RENAME TO "{name}"')

    Database.objects.update(sealed_url=encrypt(servers.get(16).superuser_url()))
    assert "now leads to another server" in drop(root, row)
    shop.row.save()

    page = drop(root, row)

    assert shop.databases() == [shop.name]
    assert ("Copy dropped" in page, "Drop copy" in page, "to pgbr …" in page) == (True, False, False)
    assert "Delete job …" in page
    assert ActivityEvent.objects.get(action="drop copy").detail == {"target": name}
    assert "nothing to drop" in drop(root, row)


def test_migrated_copy_is_dropped_although_its_protected_source_has_the_same_name(
    make_target: MakeTarget, call: Call, root: Client, superuser: User
) -> None:
    shop, other = make_target("shop", DDL, protected=True), servers.get(18)
    Database.objects.create(user=superuser, name="new", sealed_url=encrypt(other.superuser_url()))
    row = MigrationJob.objects.get(
        pk=run(call, "migration", "--from=shop", "--to=new", f"--as={shop.name}", "--mode=new")
    )
    assert url(row, "drop_copy") in root.get(url(row, "change")).content.decode()

    assert f"Dropped {shop.name}." in drop(root, row)

    with psycopg.connect(other.superuser_url()) as session:
        assert session.execute("SELECT FROM pg_database WHERE datname = %s", [shop.name]).fetchall() == []
    assert shop.number("SELECT count(*) FROM orders") == 50
    row.save()  # As if the process had died before it recorded the drop.
    assert "was already gone" in drop(root, row)


def test_database_that_was_switched_over_to_is_never_dropped_as_a_copy(
    make_target: MakeTarget, call: Call, root: Client
) -> None:
    shop = make_target("shop", DDL)
    name = f"{shop.name} new"
    job = run(call, "migration", "--from=shop", "--to=shop", f"--as={name}", "--mode=new")
    switch_over(UUID(job), by=shop.row.user, ignore_writes=True)
    shop.row.save()  # No entry points to the new database any more.

    assert "nothing to drop" in drop(root, MigrationJob.objects.get())
    assert shop.databases() == [shop.name, name]
