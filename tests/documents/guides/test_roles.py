"""Follow docs/roles.md."""

import psycopg
import pytest

from jobs.backup.enqueue import enqueue_backup
from jobs.databases.registration import register
from jobs.models import BackupJob
from tests.documents.guides.new_server import give_shop_to_web, name_servers
from tests.jobs.pitr.streamed import run
from tests.waiting import until

pytestmark = pytest.mark.slow


def test_the_guides_warning_names_a_real_loss_and_its_statement_fixes_it(
    guide, shop, source, make_source, superuser, start_worker
):
    new = make_source(17)
    new.drop_database("shop")
    register(superuser, "new-server", new.superuser_url(), by=superuser)
    give_shop_to_web(source)
    start_worker()
    enqueue_backup(shop, {}, by=superuser)
    until(BackupJob.objects.filter(status="completed").exists, "the backup completes")
    run(source, "CREATE ROLE report LOGIN PASSWORD 'report'", "GRANT SELECT ON orders TO report")
    page = guide("roles.md")
    name_servers(page, source, new)
    page.step()
    page.step(status=2)
    output = page.run()

    with psycopg.connect(source.url("shop", "report", "report"), autocommit=True) as session:
        with pytest.raises(psycopg.errors.InsufficientPrivilege):
            session.execute("TABLE orders")
        run(source, *[line for line in output.splitlines() if line.strip().startswith("GRANT ")])
        assert session.execute("TABLE orders").rowcount == 1000
