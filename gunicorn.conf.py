"""For `gunicorn --config gunicorn.conf.py` in a checkout, which is equivalent to `pgbr web`."""

import sys
from pathlib import Path

# Gunicorn extends the path only after it has loaded this file.
sys.path.insert(0, str(Path(__file__).resolve().parent))

from pgbr.gunicorn_config import *  # noqa: F403
