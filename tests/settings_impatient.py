"""Settings with no-op processors and short waits for the metadata database."""

from pgbr.settings import INSTALLED_APPS
from tests.settings_noop import *  # noqa: F403

INSTALLED_APPS = [*INSTALLED_APPS, "tests.impatient.Impatient"]
