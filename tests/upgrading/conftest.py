"""Earlier releases of pgbr, and empty databases for their tables."""

import fcntl
import re
import subprocess
import sys
import uuid

import psycopg
import pytest

from tests import servers
from tests.workers import CHECKOUT, database_url, drop_own_database


def _pinned_django(checkout):
    """Return the package of the Django that a release pins, because its checks fail with a later one."""
    (pin,) = re.findall(r"^Django==\S+", (checkout / "requirements.txt").read_text(), re.MULTILINE)
    folder = servers.cache() / pin.replace("==", "-")
    with open(f"{folder}.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (folder / "installed").exists():
            options = ["--quiet", "--no-deps", "--upgrade", "--target", folder]
            subprocess.run([sys.executable, "-m", "pip", "install", *options, pin], check=True)
            (folder / "installed").touch()
    return folder / "django"


@pytest.fixture
def check_out(tmp_path):
    """Return a function that unpacks a released commit and returns its directory."""

    def unpack(release):
        argv = ["git", "archive", release, ":!tests", ":!docs"]
        archive = subprocess.run(argv, cwd=CHECKOUT, capture_output=True, check=False)
        if archive.returncode:
            pytest.skip(f"This checkout lacks the commit {release}.")
        (folder := tmp_path / release).mkdir()
        subprocess.run(["tar", "-x"], input=archive.stdout, cwd=folder, check=True)
        (folder / "django").symlink_to(_pinned_django(folder))  # manage.py finds it before the installed one.
        return folder

    return unpack


@pytest.fixture
def empty_database():
    """Yield a function that creates a database on the metadata server and returns its URL."""
    server, names = database_url().rpartition("/")[0], []
    with psycopg.connect(f"{server}/postgres", autocommit=True) as session:

        def create():
            names.append(f"empty_{uuid.uuid4().hex[:8]}")
            session.execute(f"CREATE DATABASE {names[-1]}")
            return f"{server}/{names[-1]}"

        yield create
        for name in names:
            drop_own_database(session, name)
