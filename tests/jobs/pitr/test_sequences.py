"""A recovery that replaces a database names the IDs that it issues again, and can prevent that."""

from datetime import UTC, datetime

import pytest

from jobs.models import PitrServer
from tests.jobs.pitr.recovering import Protected, complete_queued, shared_source
from tests.jobs.services.interfaces import as_command, as_form

pytestmark = pytest.mark.slow
NEXT = "SELECT nextval('users_id_seq')"


def test_recovery_advances_sequences_or_names_them(transactional_db, superuser, tmp_path):
    with shared_source(17) as source:
        shop = Protected(source, superuser, tmp_path)
        shop.run("CREATE TABLE users (id serial); SELECT setval('users_id_seq', 966)")
        shop.back_up()
        shop.run("INSERT INTO users VALUES (966)")
        at = datetime.now(UTC).isoformat()
        shop.run("INSERT INTO users SELECT FROM generate_series(967, 1999)")
        shop.store()
        server = PitrServer.objects.get().name
        request = {"server": server, "into": "shop", "at": at, "mode": "replace", "confirm": "shop"}

        as_form(superuser, "recoveries", request)
        complete_queued()
        assert shop.run("SELECT id FROM users") == [966]
        assert shop.run(NEXT) == [2000]

        said = as_command(superuser, "recoveries", request | {"options": {"advance_sequences": False}})
        assert "may go back and issue IDs again. This concerns public.users_id_seq" in said
        warnings = " ".join(complete_queued().warnings)
        (first,) = shop.run(NEXT)
        assert f"public.users_id_seq ({first} to 2000)" in warnings
