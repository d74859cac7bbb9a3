from tests.restore.conftest import backups as backups
from tests.restore.conftest import restores as restores
from tests.restore.conftest import tool_folders as tool_folders
from tests.sshd import sshd as sshd
