"""A recovery computes materialized views and generated columns again, as the manual says."""

import pytest

from tests.dashboard.management.conftest import call
from tests.jobs.pitr.into_service import started
from tests.jobs.pitr.recovering import Protected, shared_source
from tests.workers import CHECKOUT

__all__ = ["call"]

DOCS = CHECKOUT / "docs"
STALE = """
CREATE TABLE factors AS SELECT 2 AS factor;
CREATE FUNCTION gross(net int) RETURNS int IMMUTABLE LANGUAGE plpgsql
    AS 'BEGIN RETURN (SELECT net * factor FROM public.factors); END';
CREATE TABLE orders (net int, gross int GENERATED ALWAYS AS (gross(net)) STORED);
CREATE TABLE carts (LIKE orders INCLUDING ALL);
INSERT INTO orders VALUES (10);
INSERT INTO carts VALUES (10);
CREATE MATERIALIZED VIEW snapshot AS TABLE factors;
UPDATE factors SET factor = 3;
"""
VALUES = "SELECT ARRAY[factor, orders.gross, carts.gross] FROM snapshot, orders, carts"


@pytest.mark.slow
def test_recovery_computes_values_again_and_recover_server_keeps_them(
    transactional_db, superuser, tmp_path, call
):
    with shared_source(17) as source:
        shop = Protected(source, superuser, tmp_path)
        shop.back_up()
        shop.run(STALE)
        at = shop.store()
        assert shop.run(VALUES) == [[2, 20, 20]]

        shop.recover(at, flags={"jobs": 1})
        assert shop.run(VALUES, "copy") == [[3, 30, None]]  # "carts" is loaded before "factors".

        data = str(source.cluster.data.parent / "recovered")
        (result,) = call("recover_server", "shop", "--at", at.isoformat(), "--to", data, "--json").objects
        with started(result["pg_ctl"], data) as query:
            assert query(VALUES) == [[2, 20, 20]]


@pytest.mark.parametrize("page", ["recovery-reference.md", "restore-reference.md"])
def test_manual_says_that_values_are_computed_again(page):
    text = " ".join((DOCS / page).read_text().split())
    assert "computes materialized views and generated columns again" in text
