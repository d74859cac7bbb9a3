from tests.catalog.conftest import _own_folder as _own_folder
from tests.catalog.conftest import database as database
from tests.catalog.conftest import finished_backup as finished_backup
