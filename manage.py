#!/usr/bin/env python
"""The `pgbr` command for a checkout."""

import sys
from importlib.util import find_spec

if __name__ == "__main__":
    if find_spec("django") is None:
        sys.stderr.write("This Python lacks pgbr's packages: use .venv/bin/python (`make setup` makes it).\n")
        sys.exit(2)

    from pgbr.cli import main

    main()
