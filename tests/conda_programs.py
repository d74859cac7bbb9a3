"""Prints the directory with the programs of a conda-forge package, and downloads the package if needed.

python -m tests.conda_programs python 3.14
"""

import sys

from pgbr.postgres.servers import conda
from tests import servers

if __name__ == "__main__":
    package, version = sys.argv[1:]
    print(conda.ensure(servers.cache(), package, *map(int, version.split("."))).bin)
