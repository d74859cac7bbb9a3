"""Earlier releases of pgbr, and empty databases for their tables."""

import subprocess
import uuid

import psycopg
import pytest

from tests.workers import CHECKOUT, database_url, drop_own_database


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
