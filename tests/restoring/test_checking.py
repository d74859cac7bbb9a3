"""What is asked before a restore or migration, on a machine where it cannot be."""

from __future__ import annotations

from pathlib import Path

import pytest
from pytest_django.fixtures import Settings

from jobs.restoring import MigrationOrder, RestoreOrder, check_migration, check_restore
from jobs.restoring.naming import names_at
from jobs.services import ServiceError
from tests.processors.conftest import Source
from tests.restoring.conftest import Restores

pytestmark = pytest.mark.django_db(transaction=True)

TOLD = r"scratch folder .* cannot be used"


def test_a_scratch_folder_that_cannot_be_used_is_told(
    restores: Restores, shop: Source, settings: Settings, tmp_path: Path
) -> None:
    backup = restores.backups.take(shop.url, {})
    database, user = backup.database, backup.user
    assert database is not None
    (tmp_path / "file").touch()
    settings.SCRATCH_FOLDER = tmp_path / "file" / "scratch"
    with pytest.raises(ServiceError, match=TOLD):
        names_at(database, by=user)
    with pytest.raises(ServiceError, match=TOLD):
        check_restore(RestoreOrder(database, "new", "copy", backup=backup), by=user)
    with pytest.raises(ServiceError, match=TOLD):
        check_migration(MigrationOrder(database, database, "new", "copy"), by=user)
