"""The judges of the set-ups accept an unchanged database and notice each kind of damage."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.setups.judges import Judge, Place
from tests.setups.table import ROLES

pytestmark = pytest.mark.slow

# The statement that does the damage, the one that repairs it, and the judges that must notice.
DAMAGE = {
    "dropped grant": (
        "REVOKE SELECT ON app.orders FROM direct",
        "GRANT SELECT ON app.orders TO direct",
        {"definition", "login"},
    ),
    "added grant": (
        "GRANT DELETE ON app.orders TO direct",
        "REVOKE DELETE ON app.orders FROM direct",
        {"definition", "login"},
    ),
    "lost setting": (
        "ALTER ROLE direct IN DATABASE live RESET work_mem",
        "ALTER ROLE direct IN DATABASE live SET work_mem = '8MB'",
        {"definition", "login"},
    ),
    "changed row": (
        "UPDATE app.orders SET note = 'N7' WHERE id = 7",
        "UPDATE app.orders SET note = 'n7' WHERE id = 7",
        {"data"},
    ),
    "moved sequence": (
        "SELECT setval('app.orders_id_seq', 200)",
        "SELECT setval('app.orders_id_seq', 100)",
        {"data", "login"},
    ),
    "added large object": ("SELECT lo_create(70001)", "SELECT lo_unlink(70001)", {"data"}),
    "missing login": ("DROP ROLE web", "CREATE ROLE web LOGIN PASSWORD 'web' IN ROLE shop_rw", {"login"}),
    "lost password": ("ALTER ROLE bi PASSWORD NULL", "ALTER ROLE bi PASSWORD 'bi'", {"login"}),
    "lost membership": ("REVOKE shop_owner FROM migrator", "GRANT shop_owner TO migrator", {"login"}),
}


@pytest.fixture(scope="module")
def judged() -> Iterator[tuple[Place, Judge]]:
    with ROLES.source() as source:
        yield source, Judge(source, ROLES.queries)


@pytest.mark.parametrize(("damage", "repair", "judges"), DAMAGE.values(), ids=DAMAGE)
def test_database_comparison_helper_reports_each_difference_until_it_is_reverted(
    judged: tuple[Place, Judge], damage: str, repair: str, judges: set[str]
) -> None:
    source, judge = judged
    source.execute(damage)
    faults = judge.faults(source)
    source.execute(repair)
    assert {fault.split()[0] for fault in faults} == judges
    assert judge.faults(source) == []
