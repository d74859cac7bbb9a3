"""Keep a benchmark's servers, backups and scratch files on disk, where tests would use /dev/shm.

Import this module before `bench.installation`. Set TEST_RUN_ROOT to use a directory other than /tmp.
"""

import os

os.environ.setdefault("TEST_RUN_ROOT", "/tmp")
