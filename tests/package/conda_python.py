"""`python -m tests.package.conda_python 3.13` prints the path of that Python, and downloads it if needed."""

import sys

from pgbr.postgres.servers import conda
from tests import servers

if __name__ == "__main__":
    major, minor = sys.argv[1].split(".")
    print(conda.ensure(servers.cache(), "python", int(major), int(minor)).bin / "python")
