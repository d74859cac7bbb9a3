from __future__ import annotations

import json

import pytest
from django.contrib.auth.models import User

from jobs.models import Database, QueuedJob
from jobs.secrets import encrypt
from tests.management.conftest import Call
from tests.management.test_enqueue_restore import a_backup

pytestmark = pytest.mark.django_db


@pytest.fixture
def shop(superuser: User) -> Database:
    return Database.objects.create(user=superuser, name="shop", sealed_url=encrypt("postgresql://u@h/shop"))


def test_the_newest_backup_is_to_be_proven(call: Call, shop: Database) -> None:
    a_backup(shop.user, shop, hours=1)
    newest = a_backup(shop.user, shop, hours=2)
    said = call("drill", "latest:shop", "--json")
    job = QueuedJob.objects.get()
    assert (said.code, json.loads(said.out)["id"]) == (0, str(job.id))
    assert (job.queue, job.payload["mode"], job.payload["backup_id"]) == ("restore", "drill", str(newest.id))
    assert "target_name" not in job.payload


def test_beside_a_database_that_is_named(call: Call, shop: Database) -> None:
    a_backup(shop.user, shop, hours=1)
    assert call("drill", "latest:shop", "--at", "shop").code == 0
    assert QueuedJob.objects.get().payload["target_name"] == "shop"


def test_what_is_not_there_is_said(call: Call, shop: Database) -> None:
    said = call("drill", "latest:shop")
    assert (said.code, "no valid backup" in said.err) == (2, True)
