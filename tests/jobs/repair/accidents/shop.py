"""An application's database, and a seeded writer whose good writes also go to a twin."""

import random
from collections.abc import Sequence
from datetime import UTC, datetime

import psycopg

SCHEMA = """
CREATE TABLE customers (
    id serial PRIMARY KEY, login text NOT NULL UNIQUE, email text UNIQUE, plan text NOT NULL DEFAULT 'free',
    phone varchar(20), balance numeric(10, 2) NOT NULL DEFAULT 100,
    settings jsonb NOT NULL DEFAULT '{}');
CREATE TABLE products (id int PRIMARY KEY, name text, price numeric(8, 2), stock int, description text);
CREATE TABLE orders (
    id int PRIMARY KEY, customer_id int NOT NULL REFERENCES customers ON DELETE CASCADE, status text,
    due timestamp);
CREATE TABLE order_items (
    id int PRIMARY KEY, order_id int NOT NULL REFERENCES orders ON DELETE CASCADE,
    product_id int NOT NULL REFERENCES products, price numeric(8, 2));
CREATE INDEX ON orders (customer_id);
CREATE INDEX ON order_items (order_id);
CREATE TABLE posts (id int PRIMARY KEY, title text, comment_count int NOT NULL DEFAULT 0);
CREATE TABLE comments (id int PRIMARY KEY, post_id int REFERENCES posts, author int, removed bool);
CREATE FUNCTION count_comments() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    UPDATE public.posts SET comment_count = comment_count - 1 WHERE id = OLD.post_id AND NOT OLD.removed;
    UPDATE public.posts SET comment_count = comment_count + 1 WHERE id = NEW.post_id AND NOT NEW.removed;
    RETURN NULL;
END $$;
CREATE TRIGGER counts AFTER INSERT OR UPDATE OR DELETE ON comments
    FOR EACH ROW EXECUTE FUNCTION count_comments();
CREATE TABLE events (id int, year int, kind text, PRIMARY KEY (id, year)) PARTITION BY LIST (year);
CREATE TABLE events_2025 PARTITION OF events FOR VALUES IN (2025);
CREATE TABLE events_2026 PARTITION OF events FOR VALUES IN (2026);
CREATE TABLE page_views (path text, visitor int);

INSERT INTO customers (login, email, plan, phone, settings)
SELECT 'c' || n, 'c' || n || '@example.com', (ARRAY['free', 'team', 'pro'])[n % 3 + 1], '555-' || n,
    jsonb_build_object('theme', n % 4, 'digest', n % 2 = 0)
FROM generate_series(1, 2000) n;
INSERT INTO products
SELECT n, 'Product ' || n, 5.25 + n % 90, 500, 'Café table ' || n FROM generate_series(1, 1000) n;
INSERT INTO orders
SELECT n, n * 7 % 2000 + 1, (ARRAY['new', 'paid', 'shipped'])[n % 3 + 1],
    timestamp '2026-01-01' + n * interval '1 hour'
FROM generate_series(1, 2000) n;
INSERT INTO order_items SELECT n, n % 2000 + 1, n * 3 % 1000 + 1, 9.5 FROM generate_series(1, 3000) n;
INSERT INTO posts SELECT n, 'Post ' || n FROM generate_series(1, 100) n;
INSERT INTO comments SELECT n, n % 100 + 1, n % 13, false FROM generate_series(1, 1000) n;
INSERT INTO events SELECT n, 2025 + n % 2, 'login' FROM generate_series(1, 2000) n;
INSERT INTO page_views SELECT '/page/' || n % 30, n % 50 FROM generate_series(1, 1000) n;
"""
# The largest ID of each table that the writer picks rows from.
SIZES = {"customer": 2000, "product": 1000, "order": 2000, "post": 100, "comment": 1000, "visitor": 50}

# Each is one transaction. {new} is an ID that no row has, and {amount} a small number.
WRITES = (
    "INSERT INTO customers (login, email) VALUES ('c{new}', 'c{new}@example.com')",
    "UPDATE customers SET email = 'e{new}@example.com' WHERE login = 'c{customer}'",
    "UPDATE customers SET plan = 'team' WHERE login = 'c{customer}'",
    "UPDATE customers SET phone = '556-{new}' WHERE login = 'c{customer}'",
    "UPDATE customers SET balance = balance + {amount} WHERE login = 'c{customer}'",
    "UPDATE customers SET settings = settings || jsonb_build_object('theme', {amount}) "
    "WHERE login = 'c{customer}'",
    "DELETE FROM customers WHERE login = 'c{customer}'",
    "UPDATE products SET price = {amount}.99 WHERE id = {product}",
    "UPDATE products SET description = 'Text {new}' WHERE id = {product}",
    """INSERT INTO orders SELECT {new}, id, 'new', '2026-06-01' FROM customers WHERE login = 'c{customer}';
    INSERT INTO order_items VALUES ({new}, {new}, {product}, {amount});
    UPDATE products SET stock = stock - 1 WHERE id = {product}""",
    "UPDATE orders SET status = 'delivered' WHERE id = {order}",
    "DELETE FROM orders WHERE id = {order}",
    "INSERT INTO comments VALUES ({new}, {post}, {amount}, false)",
    "DELETE FROM comments WHERE id = {comment}",
    "INSERT INTO events VALUES ({new}, 2026, 'login')",
    "INSERT INTO page_views VALUES ('/page/{amount}', {visitor})",
)
# Only the twin has this log, so it includes the effects of cascades and triggers, and no mistake.
LOG = """
CREATE SCHEMA writer;
CREATE TABLE writer.log (at timestamptz, name text, old jsonb, new jsonb);
CREATE FUNCTION writer.log() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    INSERT INTO writer.log
    VALUES (current_setting('writer.at')::timestamptz, TG_ARGV[0], to_jsonb(OLD), to_jsonb(NEW));
    RETURN NULL;
END $$;
DO $$ DECLARE name text; BEGIN
    FOR name IN SELECT relname FROM pg_class
        WHERE relnamespace = 'public'::regnamespace AND relkind IN ('r', 'p') AND NOT relispartition
    LOOP
        EXECUTE format('CREATE TRIGGER log AFTER INSERT OR UPDATE OR DELETE ON %I '
            'FOR EACH ROW EXECUTE FUNCTION writer.log(%L)', name, name);
    END LOOP;
END $$
"""
TENANT_TABLES = [f"tenant_data_{number}" for number in range(1, 40)]


def tenant_schema() -> str:
    """Return `tenants` and 39 tables below it, in chains of three that cascade."""
    statements = [
        "CREATE TABLE tenants (id int PRIMARY KEY, name text)",
        "INSERT INTO tenants SELECT n, 'Tenant ' || n FROM generate_series(1, 5) n",
    ]
    for number, name in enumerate(TENANT_TABLES):
        parent, parents = TENANT_TABLES[number - 1], 200
        if number % 3 == 0:
            parent, parents = "tenants", 5
        statements += [
            f"CREATE TABLE {name} (id int PRIMARY KEY, parent_id int REFERENCES {parent} ON DELETE CASCADE, "
            "body text)",
            f"INSERT INTO {name} SELECT n, n % {parents} + 1, 'Row ' || n FROM generate_series(1, 200) n",
        ]
    return ";".join(statements)


class Writer:
    """Creates both databases' tables, and writes to them. `extra_writes` make up a third of the writes."""

    def __init__(self, live_url: str, twin_url: str, extra_schema: str, extra_writes: Sequence[str]) -> None:
        self.live_url, self.twin_url, self._extra_writes = live_url, twin_url, extra_writes
        self._random, self._next_id = random.Random(1), 10_000  # noqa: S311
        self.live = psycopg.connect(live_url, autocommit=True)
        self.twin = psycopg.connect(twin_url, autocommit=True)
        self.live.execute(f"{SCHEMA} {extra_schema}; ANALYZE".encode())
        self.twin.execute(f"{SCHEMA} {extra_schema}; {LOG}".encode())

    def write(self, count: int) -> None:
        """Attempt `count` random writes."""
        for _ in range(count):
            writes = WRITES
            if self._extra_writes and self._random.random() < 1 / 3:
                writes = self._extra_writes
            values = {name: self._random.randint(1, size) for name, size in SIZES.items()}
            self._next_id += 1
            amount = self._random.randint(1, 20)
            self.attempt(self._random.choice(writes).format(new=self._next_id, amount=amount, **values))

    def attempt(self, statements: str) -> None:
        """Make one write. If it fails or finds no row in the live database, the twin does not get it."""
        at = datetime.now(UTC)
        try:
            if not self.live.execute(statements.encode()).rowcount:
                return
        except psycopg.IntegrityError, psycopg.errors.UndefinedColumn:
            return
        self.twin.execute(f"SET writer.at = '{at.isoformat()}'; {statements}".encode())

    def reconnect(self) -> None:
        self.live = psycopg.connect(self.live_url, autocommit=True)

    def close(self) -> None:
        self.live.close()
        self.twin.close()
