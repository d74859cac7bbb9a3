"""Fixtures for the tests that follow a page of the manual. See `tests.documents.transcripts`."""

import psycopg
import pytest

from dashboard.health.problems import roles_without_worker, worker_states
from jobs.databases import registration
from jobs.models.base import Queue
from tests.conftest import FAILED
from tests.documents.transcripts import Transcript
from tests.jobs.pitr.conftest import make_source as make_source
from tests.jobs.pitr.conftest import source as source
from tests.waiting import until
from tests.workers import CHECKOUT, process_environment

SAMPLE = """
CREATE TABLE customers (id int PRIMARY KEY, email text NOT NULL);
CREATE TABLE orders (
    id int PRIMARY KEY, customer_id int NOT NULL REFERENCES customers,
    status text NOT NULL, total numeric NOT NULL
);
INSERT INTO customers SELECT n, 'customer' || n || '@example.com' FROM generate_series(1, 100) AS n;
INSERT INTO orders
SELECT n, n % 100 + 1, (ARRAY['open', 'paid'])[n % 2 + 1], n % 90 + 9.5 FROM generate_series(1, 1000) AS n;
"""


@pytest.fixture
def shop(source, superuser):
    """Add the manual's example database, which has 100 customers and 1,000 orders."""
    url = source.superuser_url("shop")
    with psycopg.connect(url) as session:
        session.execute(SAMPLE)
    return registration.register(superuser, "shop", url, by=superuser)


@pytest.fixture
def start_worker(start_worker):
    """Also wait until the worker is ready. Otherwise a command would say that none is running."""

    def start():
        worker = start_worker()
        until(lambda: not roles_without_worker(worker_states(), Queue.values), "the worker is ready")
        return worker

    return start


@pytest.fixture
def guide(transactional_db, superuser, tmp_path, request):
    """Yield a function that opens a page, with variables for its commands. The test must run all of them."""
    opened = []

    def open_page(name, **environment):
        opened.append(Transcript(CHECKOUT / "docs" / name, tmp_path, process_environment(**environment)))
        return opened[-1]

    yield open_page
    if not request.node.stash.get(FAILED, False):
        assert [step.command for page in opened for step in page.remaining] == []
