"""Follow docs/ransomware.md after an attacker has overwritten and deleted everything in a locked bucket."""

import hashlib
import os
import sys
import tempfile
import uuid
from pathlib import Path

import psycopg
import pytest
from cryptography.fernet import Fernet

from jobs.backup.enqueue import enqueue_backup
from jobs.catalog.encryption import set_encryption
from jobs.models import BackupJob
from pgbr.crypto import age
from tests import s3server
from tests.documents.pages import blocks, follow
from tests.jobs.catalog.importing.attacks import attack, lock_bucket, next_second
from tests.jobs.catalog.importing.test_rebuild_drill import AS_PGBR
from tests.jobs.pitr.conftest import make_source as make_source
from tests.jobs.pitr.conftest import shop as shop
from tests.jobs.pitr.conftest import source as source
from tests.jobs.pitr.streamed import run
from tests.jobs.pitr.streaming import protect, run_base_backups, streaming
from tests.waiting import until
from tests.workers import CHECKOUT

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

PAGE = CHECKOUT / "docs" / "ransomware.md"
ORDERS = "INSERT INTO orders SELECT n, md5(n::text) FROM generate_series({}, {}) AS n"


def step(mark):
    return AS_PGBR + next(block for block in blocks(PAGE) if mark in block)


def checksum(server, dbname):
    with psycopg.connect(server.superuser_url(dbname)) as session:
        rows = session.execute("SELECT * FROM orders ORDER BY id").fetchall()
    return len(rows), hashlib.sha256(repr(rows).encode()).hexdigest()


@pytest.fixture
def home():
    """Yield a PGBR_HOME that the account of a recovery's server can reach, unlike pytest's directories."""
    with tempfile.TemporaryDirectory() as folder:
        Path(folder).chmod(0o755)
        yield Path(folder) / "home"


@pytest.mark.parametrize("encrypted", [True, False])
def test_a_new_instance_with_a_read_only_key_restores_and_recovers_after_an_attack(
    encrypted, source, shop, make_source, superuser, s3_storage, start_worker, home, tmp_path
):
    storage, key = lock_bucket(s3_storage, user=superuser), age.generate_key()
    if encrypted:
        set_encryption(storage, [age.public_key(key)], by=superuser)
        storage.refresh_from_db()
    run(source, "CREATE TABLE orders (id int PRIMARY KEY, note text)", "ALTER TABLE orders OWNER TO app")
    run(source, ORDERS.format(1, 5000))
    enqueue_backup(shop, {}, storage=storage, by=superuser)
    run_base_backups()
    assert BackupJob.objects.get().status == "completed"
    dumped = checksum(source, "shop")
    server = protect(shop, superuser, storage=storage)
    with streaming(server) as streamer:
        run(source, ORDERS.format(5001, 6000))
        when, recovered = streamer.catch_up(), checksum(source, "shop")
        run(source, "DELETE FROM orders WHERE id % 2 = 0")
        streamer.catch_up()
    before = next_second()
    attack(storage)
    source.stop("immediate")
    assert s3server.shared().keys(storage.bucket) == []

    spare = make_source(17)
    spare.drop_database("shop")
    (tmp_path / "secret.txt").write_text(s3server.READ_ONLY.secret_key)
    (tmp_path / "key.txt").write_text(key)
    fresh = {
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        "DATABASE_URL": spare.create_database(f"pgbr_{uuid.uuid4().hex[:8]}"),
        "PGBR_PG_BIN": os.environ["PGBR_PG_BIN"],
        "PGBR_HOME": str(home),
        "SECRET_KEY": "of the new instance, and long enough to be taken for one",
        "ENCRYPTION_KEY": Fernet.generate_key().decode(),
    }
    typed = fresh | {
        "ENDPOINT": storage.endpoint,
        "KEY_ID": s3server.READ_ONLY.access_key,
        "BEFORE": before.isoformat(),
        "WHEN": when.isoformat(),
        "URL": spare.superuser_url(),
    }
    follow("python manage.py migrate && python manage.py login_link", CHECKOUT, typed)
    add = step("storage add attacked").replace("--bucket backups", f"--bucket {storage.bucket}")
    add = add.replace("--provider aws", '--endpoint "$ENDPOINT"')
    follow(add.replace("secret.txt", str(tmp_path / "secret.txt")), CHECKOUT, typed)
    imported = follow(step("--as-of"), CHECKOUT, typed)
    assert "Imported 1 backup" in imported
    start_worker(**fresh)
    into = f"--key-file {tmp_path / 'key.txt'} --into" if encrypted else "--into"
    follow(step("add new-server"), CHECKOUT, typed)
    restore = step("pgbr restore").replace("--as shop", "--as shop_from_dump")
    # The imported entry has no URL that could be switched, and this copy is the older one.
    assert "switch-over" not in follow(restore.replace("--into", into), CHECKOUT, typed)
    follow(step("pgbr recover").replace("--into", into), CHECKOUT, typed)

    assert checksum(spare, "shop_from_dump") == dumped
    assert checksum(spare, "shop") == recovered
    assert (dumped[0], recovered[0]) == (5000, 6000)
    if not encrypted:
        return_to_normal(
            lock_bucket(storage).bucket, typed | {"SHOP_URL": spare.superuser_url("shop")}, tmp_path
        )


def return_to_normal(bucket, typed, tmp_path):
    """Follow the page to its end, after which the new bucket has a dump, a base backup and WAL."""
    (tmp_path / "secret.txt").write_text(s3server.FULL.secret_key)
    add = step("storage add vault").replace("--bucket backups", f"--bucket {bucket}")
    add = add.replace("--provider aws", '--endpoint "$ENDPOINT"').replace("$KEY_ID", s3server.FULL.access_key)
    follow(add.replace("secret.txt", str(tmp_path / "secret.txt")), CHECKOUT, typed)
    follow(step("$SHOP_URL"), CHECKOUT, typed)

    def has_everything():
        keys = " ".join(s3server.shared().keys(bucket))
        return all(part in keys for part in (".dump.json", ".tar.zst.json", "/wal/"))

    until(has_everything, "the new bucket has backups and WAL")
