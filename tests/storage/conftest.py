from __future__ import annotations

from pathlib import Path

import pytest

from jobs.storage.base import Store
from jobs.storage.local.store import LocalStore
from tests import s3server
from tests.azurite import server as azurite_server
from tests.azurite.server import Azurite
from tests.s3server import S3Server
from tests.storage.stores import s3_store


@pytest.fixture(scope="session")
def weed() -> S3Server:
    return s3server.shared()


@pytest.fixture
def bucket(weed: S3Server) -> str:
    return weed.new_bucket()


@pytest.fixture(scope="session")
def azurite() -> Azurite:
    return azurite_server.shared()


@pytest.fixture
def container(azurite: Azurite) -> str:
    return azurite.new_container()


@pytest.fixture
def store_in_folder(tmp_path: Path) -> Store:
    return LocalStore(tmp_path / "backups", name="the folder")


@pytest.fixture
def store_in_s3(weed: S3Server, bucket: str) -> Store:
    return s3_store(weed, bucket)


@pytest.fixture
def store_in_azure(azurite: Azurite, container: str) -> Store:
    return azurite.store(container)


# Each backend has a fixture `store_in_NAME`. Those whose server needs more than Python are slow.
BACKENDS = [
    "folder",
    "s3",
    pytest.param("azure", marks=pytest.mark.slow),
]


@pytest.fixture(params=BACKENDS)
def store(request: pytest.FixtureRequest) -> Store:
    made: Store = request.getfixturevalue(f"store_in_{request.param}")
    made.prepare()
    return made
