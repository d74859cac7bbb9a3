"""The entry point for `python -m pgbr`."""

import sys
from pathlib import Path

from pgbr import cli, paths

# `-m` puts the current directory first, where a directory named jobs or dashboard would replace pgbr's.
if not sys.flags.safe_path and Path(sys.path[0]).resolve() != paths.ROOT:
    del sys.path[0]

cli.main()
