"""Each part of the bystander check notices its kind of harm, and the check itself does none."""

import pytest

from tests.bystanders import Bystanders
from tests.setups.judges import Judge
from tests.setups.table import ROLES

pytestmark = [pytest.mark.slow, pytest.mark.django_db]

# The statement that does the harm, the one that ends it, and the parts that must notice.
HARM = [
    ("SELECT setval('app.orders_id_seq', 50)", "SELECT setval('app.orders_id_seq', 100)", {"insert", "key"}),
    ("REVOKE shop_rw FROM web", "GRANT shop_rw TO web", {"insert"}),
    ("CREATE TABLE public.kept ()", "DROP TABLE public.kept", {"dump"}),
    ("CREATE VIEW public.kept AS SELECT note FROM app.orders", "DROP VIEW public.kept", {"alter"}),
    ("BEGIN; LOCK app.orders IN ACCESS SHARE MODE", "ROLLBACK", {"alter"}),
    ("SELECT pg_create_physical_replication_slot('s')", "SELECT pg_drop_replication_slot('s')", {"slot"}),
]


def test_bystander_check_reports_each_kind_of_harm_until_it_ends():
    with ROLES.source() as source:
        judge, bystanders = Judge(source, []), Bystanders(source, ROLES.inserts)
        with source.connect() as session:
            own = [session.info.backend_pid]
            for harm, remedy, parts in HARM:
                session.execute(harm)
                faults = bystanders.faults(own, patience=0.2)
                session.execute(remedy)
                assert {fault.split()[0] for fault in faults} >= parts, harm
                assert bystanders.faults(own) == []
            assert bystanders.faults(patience=0.2)[0].startswith("session")
        assert judge.faults(source) == []
