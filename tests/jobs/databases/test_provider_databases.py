"""Discovery on an imitation of a managed service that has a database of its own."""

from __future__ import annotations

import pytest
from django.contrib.auth.models import User

from jobs.access.secrets import encrypt
from jobs.connections.conninfo import conninfo_for
from jobs.models import Database
from tests import servers
from tests.dashboard.management.conftest import Call
from tests.dashboard.management.conftest import call as call

pytestmark = pytest.mark.django_db(transaction=True)


def test_discovery_lists_but_does_not_add_the_providers_database(call: Call, user: User) -> None:
    server = servers.private(17)
    try:
        server.create_database("cloudsqladmin", servers.SUPERUSER)
        server.create_database("rdsadmin")  # The user's own, despite its name.
        Database.objects.create(user=user, name="shop", sealed_url=encrypt(server.create_database("shop")))

        listed = call("discover", "shop", "--user", user.username)
        added = call("discover", "shop", "--all", "--user", user.username)
    finally:
        servers.discard(server)

    assert added.code == 0, added.err
    names = {conninfo_for(row).dbname for row in Database.objects.all()}
    assert names & {"cloudsqladmin", "rdsadmin"} == {"rdsadmin"}
    assert "internal database of Cloud SQL" in listed.out
