"""Rows with drawn texts in every stored form, and an audit of their changes in an unlogged table."""

import json

from jobs.row_history.text_search import fold
from tests.jobs.pitr import sources
from tests.servers import APP

WORDS = [
    *("Straße", "STRASSE", "İzmir", "izmir", "Tromsø", "TROMSØ", "Cafe\u0301", "café", "Москва", "東京"),
    *(
        "It\u2019s",
        "it's",
        "a/b",
        'say "hi"',
        "C:\\temp",
        "😀 ok",
        "oﬃce",
        "office",
        "no\u00a0gap",
        "Bo",
        "x",
    ),
    *("Troms\\u00f8", "a\\/b", "plain words", "Night_bus"),
]
TABLES = """
CREATE TABLE notes (
    id int PRIMARY KEY, at timestamptz, title text, count int, body text, data jsonb, raw json);
CREATE UNLOGGED TABLE audit (xid bigint, id int, texts text[]);
CREATE FUNCTION texts_of(one notes, other notes) RETURNS text[] LANGUAGE plpgsql AS $$ BEGIN
    RETURN ARRAY[one.title, one.data ->> 'text', one.raw::text, to_jsonb(one) ->> 'added',
        CASE WHEN one.body IS DISTINCT FROM other.body OR pg_column_size(one.body) < 2000 THEN one.body END];
END $$;
CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    INSERT INTO audit VALUES (
        pg_current_xact_id()::text::bigint, coalesce(OLD.id, NEW.id),
        texts_of(OLD, NEW) || texts_of(NEW, OLD));
    RETURN NULL;
END $$
"""
TRIGGER = (
    "CREATE TRIGGER audit AFTER INSERT OR UPDATE OR DELETE ON notes FOR EACH ROW EXECUTE FUNCTION audit()"
)
ROWS, CHANGES = 60, 150


def draw_search(rng):
    word = rng.choice(WORDS)
    if rng.random() < 0.3 and len(word) > 3:
        word = word[1:] if rng.random() < 0.5 else word[:-1]
    return rng.choice([str, str.upper, str.lower])(word).strip()


class Texts:
    """The first rows do not store the default of a later column."""

    def __init__(self, shop, encoding, rng):
        self.shop, self.rng = shop, rng
        self.words = [word for word in WORDS if encoding == "UTF8" or max(word) <= "\xff"]
        shop.source.drop_database(sources.SHOP)
        create = f"CREATE DATABASE shop OWNER {APP} TEMPLATE template0 ENCODING {encoding} LOCALE 'C'"
        shop.admin(create, "postgres")

    def write(self):
        shop, rng = self.shop, self.rng
        shop.run(TABLES)
        with shop.connect(autocommit=True, client_encoding="UTF8") as conn:
            for number in range(ROWS):
                self._insert(conn, number)
            conn.execute("ALTER TABLE notes ADD added text DEFAULT 'STRASSE by default'")
            conn.execute(TRIGGER)
            shop.back_up()
            for number in range(ROWS, ROWS + CHANGES):
                self._change(conn, number, rng.randrange(number))
                if number % 50 == 0:
                    shop.admin("CHECKPOINT")
        self.until = shop.store()

    def search(self, text, **options):
        return self.shop.history("", search=text, until=self.until, **options)

    def audited(self, text):
        """Return the transaction and the row of each change with the text, apart from kept TOAST values."""
        with self.shop.connect(client_encoding="UTF8") as conn:
            rows = conn.execute("SELECT xid, id, texts FROM audit ORDER BY 1, 2").fetchall()
        found = []
        for xid, number, texts in rows:
            if any(fold(text) in fold(one) for one in texts if one):
                found.append((xid, number))
        return found

    def _change(self, conn, new_id, old_id):
        action = self.rng.choice(["insert", "delete", "count", "count", "title", "body"])
        if action == "insert":
            self._insert(conn, new_id)
        elif action == "delete":
            conn.execute("DELETE FROM notes WHERE id = %s", [old_id])
        else:
            value = {"count": self.rng.randrange(9000), "title": self._word(), "body": self._body()}[action]
            conn.execute(f"UPDATE notes SET {action} = %s, at = now() WHERE id = %s", [value, old_id])

    def _insert(self, conn, number):
        rng = self.rng
        data = json.dumps({"text": self._word()}, ensure_ascii=False) if rng.random() < 0.3 else None
        raw = json.dumps(self._word()) if rng.random() < 0.3 else None
        values = [number, self._word(), rng.randrange(9000), self._body(), data, raw]
        conn.execute("INSERT INTO notes VALUES (%s, now(), %s, %s, %s, %s, %s)", values)

    def _word(self):
        return self.rng.choice(self.words) if self.rng.random() < 0.7 else "0"

    def _body(self):
        """Return NULL, or a text that is stored plainly, compressed, in TOAST, or compressed in TOAST."""
        noise = "".join(self.rng.choices("0123456789", k=9000))
        padding = self.rng.choice([None, "", "1" * 200, "12" * 3000, noise, noise[:1000] * 400])
        return None if padding is None else f"{padding} {self._word()} 0"
