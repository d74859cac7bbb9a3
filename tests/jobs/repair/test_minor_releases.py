"""Histories, searches, reverts and recoveries work with Debian's current package as the worker's programs.

The server has the same package, or conda-forge's older build, or is updated from that to the package.
"""

import pytest
from django.conf import settings

from dashboard.health.doctor.pitr_servers import check_pitr
from jobs.drill.recovery.enqueue import request_pitr_drill
from jobs.metadata.connections import close_shared_connection
from jobs.repair.decoding import composites
from jobs.runtime.programs import recovery_programs
from pgbr.postgres.servers.server_tools import ServerTools
from tests import debian_builds, servers
from tests.dashboard.management.conftest import call as call
from tests.jobs.notifications.conftest import make_target as make_target
from tests.jobs.notifications.conftest import sink as sink
from tests.jobs.notifications.workers import ROLES, set_running_workers
from tests.jobs.pitr.recovering import complete_queued, shared_source
from tests.jobs.pitr.test_monitoring import notified, page_for
from tests.jobs.repair.commands import Repairs, each
from tests.jobs.row_history.reading import Shop, changes_in

pytestmark = pytest.mark.slow

PEOPLE = """
CREATE TYPE address AS (city text, zip int);
CREATE TABLE people (id int PRIMARY KEY, plan text, home address, former address[]);
INSERT INTO people VALUES (1, 'pro', ('Oslo', 1), '{"(Bergen,2)"}'), (2, 'pro', ('Lund', 3), NULL)
"""
ROWS = "SELECT p::text FROM people p ORDER BY id"
SAVE_AS_FREE = """UPDATE people SET plan = 'free', home = home::text::address,
    former = former::text::address[] WHERE id = 1"""


@pytest.fixture(scope="module", params=["current", servers.newer(17)])
def package(request):
    """Debian's programs, which the worker has too."""
    majors = debian_builds.current_majors() if request.param == "current" else [request.param]
    if not majors:
        pytest.skip("Debian's PostgreSQL is not unpacked")
    tools = ServerTools(debian_builds.programs(majors[0], servers.cache()))
    settings.PGBR_PG_BIN.insert(0, str(tools.bin))
    yield tools
    settings.PGBR_PG_BIN.remove(str(tools.bin))


@pytest.fixture
def repairs(package, transactional_db, superuser, tmp_path, call):
    major, _ = package.version
    with shared_source(major) as source:
        assert recovery_programs(major, None).tools.version == package.version
        yield Repairs(Shop(source, superuser, tmp_path), call)
        close_shared_connection()


def update(source, package):
    source.stop("fast")
    source.cluster.tools = package
    source.start()


@pytest.mark.parametrize("server", ["same", "older", "updated"])
def test_history_search_revert_and_recovery(repairs, package, server):
    shop = repairs.shop
    if server == "same":
        update(shop.source, package)
    repairs.start(PEOPLE)
    shop.admin("GRANT pg_read_all_data TO app")
    if server == "updated":
        update(shop.source, package)
        shop.admin("CHECKPOINT")  # Any restart makes reverts replay until the next one.
    original = shop.run(ROWS)
    first = shop.commit(SAVE_AS_FREE)
    second = shop.commit("UPDATE people SET home = ('Tromsø', 4)")
    wrong, wrong_at = shop.run(ROWS), shop.store()

    history = shop.history("people", "id=1")
    assert changes_in(history) == [
        ({"plan": "pro"}, {"plan": "free"}),
        ({"home": "(Oslo,1)"}, {"home": "(Tromsø,4)"}),
    ]
    assert history.is_complete
    moves = shop.history("people", columns=("home", "former"))
    assert [entry.transaction for entry in moves.entries] == [str(second)]
    assert [entry.transaction for entry in shop.history("", search="lund").entries] == [str(second)]

    preview = repairs.repair(*each(first, second), "--preview")
    assert not preview.repair["replay_notice"]
    repairs.repair(f"--apply={preview.id}")
    assert shop.run(ROWS) == original

    shop.recover(wrong_at)
    assert shop.run(ROWS, "copy") == wrong


@pytest.mark.parametrize("setting", [{}, {"composite_type_mismatch": "disabled"}], ids=["default", "chosen"])
def test_replay_of_a_set_with_a_row_written_twice_and_a_column_added_in_between(repairs, package, setting):
    shop = repairs.shop
    update(shop.source, package)
    shop.server.recovery_settings = setting
    shop.server.save()
    repairs.start(PEOPLE)
    first = shop.commit(SAVE_AS_FREE)
    shop.run("ALTER TABLE people ADD work address DEFAULT '(Bodø,5)'")
    second = shop.commit("UPDATE people SET plan = 'gold', work = NULL")

    repairs.repair(*each(first, second), "--replay")

    assert shop.run("SELECT concat(plan, home, work) FROM people ORDER BY id") == [
        "pro(Oslo,1)(Bodø,5)",
        "pro(Lund,3)(Bodø,5)",
    ]


def test_drill_passes_but_reports_that_rows_cannot_be_decoded(repairs, superuser, make_target, monkeypatch):
    shop = repairs.start(PEOPLE)
    shop.store()
    make_target("root", user=superuser)

    def drill():
        request_pitr_drill(shop.server)
        assert complete_queued().proof == "proven"
        set_running_workers(*ROLES)
        reports = [page_for(superuser, "/admin/"), str(list(check_pitr())), str(notified())]
        return ["has rows that a history cannot read" in report for report in reports], reports[-1]

    with monkeypatch.context() as patch:
        patch.setattr(composites, "accept_values", lambda _: None)  # The programs then refuse every value.
        assert drill()[0] == [True, True, True]
    is_reported, notifications = drill()
    assert is_reported == [False, False, False]
    assert "no longer has unreadable rows" in notifications
