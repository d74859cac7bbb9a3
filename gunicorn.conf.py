"""For `gunicorn --config gunicorn.conf.py` in a checkout, which is equivalent to `pgbr web`."""

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent))  # gunicorn itself does so only after this

from pgbr.gunicorn_config import *  # noqa: F403
