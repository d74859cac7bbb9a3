"""A recovery can select a single partition."""

from datetime import UTC, datetime

import pytest

from jobs.models import PitrServer
from tests.jobs.pitr.recovering import Protected, complete_queued, shared_source
from tests.jobs.services.interfaces import as_command

pytestmark = pytest.mark.slow
STOCK = """
CREATE TABLE stock (place int, amount int) PARTITION BY LIST (place);
CREATE TABLE first PARTITION OF stock FOR VALUES IN (1); CREATE TABLE other PARTITION OF stock DEFAULT;
INSERT INTO stock VALUES (1, 10), (2, 20)
"""


def test_one_partition_is_recovered_and_the_others_stay(transactional_db, superuser, tmp_path):
    with shared_source(17) as source:
        shop = Protected(source, superuser, tmp_path)
        shop.run(STOCK)
        shop.back_up()
        shop.run("INSERT INTO stock VALUES (1, 11)")
        at = datetime.now(UTC).isoformat()
        shop.run("TRUNCATE first; UPDATE stock SET amount = 21")
        shop.store()
        request = {"server": PitrServer.objects.get().name, "into": "shop", "at": at, "confirm": "shop"}

        as_command(superuser, "recoveries", request | {"options": {"tables": ["first"]}})
        complete_queued()

        assert shop.run("SELECT amount FROM stock ORDER BY 1") == [10, 11, 21]
