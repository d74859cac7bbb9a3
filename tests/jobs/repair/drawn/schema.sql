-- The tables of the drawn reverts. tables.py describes the same constraints to the model.
CREATE EXTENSION citext;
CREATE SEQUENCE uids;
CREATE DOMAIN uid AS int DEFAULT nextval('uids');
CREATE DOMAIN price AS numeric CHECK (VALUE >= 0);
CREATE DOMAIN prices AS price[];
CREATE TYPE mood AS ENUM ('sad', 'so, so', '');
CREATE TYPE pair AS (number float8, label text);

CREATE TABLE accounts (uid uid, name citext PRIMARY KEY, email text, favorite int, note text);
CREATE UNIQUE INDEX ON accounts (lower(email));

CREATE TABLE orders (
    uid uid,
    id int PRIMARY KEY,
    account citext REFERENCES accounts ON DELETE CASCADE ON UPDATE CASCADE,
    low int NOT NULL,
    width int GENERATED ALWAYS AS (high - low) STORED,
    high int NOT NULL CHECK (low <= high),
    number int GENERATED ALWAYS AS IDENTITY,
    note text
);
ALTER TABLE accounts ADD FOREIGN KEY (favorite) REFERENCES orders ON DELETE SET NULL ON UPDATE CASCADE;

CREATE TABLE "Order lines" (
    uid uid,
    "order" int REFERENCES orders ON DELETE CASCADE ON UPDATE CASCADE,
    line int,
    place int UNIQUE DEFERRABLE,
    "100% note" text,
    PRIMARY KEY (line, "order")
);

CREATE TABLE nodes (
    uid uid,
    id int PRIMARY KEY,
    parent int REFERENCES nodes ON DELETE CASCADE ON UPDATE CASCADE,
    code text UNIQUE,
    rank int,
    active bool
);
CREATE UNIQUE INDEX ON nodes (rank) WHERE active;

CREATE TABLE bookings (
    uid uid,
    id int PRIMARY KEY,
    code text REFERENCES nodes (code) ON DELETE SET NULL ON UPDATE CASCADE,
    node int REFERENCES nodes DEFERRABLE INITIALLY DEFERRED,
    during int4range,
    version int DEFAULT 0,
    EXCLUDE USING gist (during WITH &&)
);

CREATE TABLE events (
    uid uid,
    region text,
    id int,
    "order" int REFERENCES orders ON DELETE SET NULL ON UPDATE CASCADE,
    remark text,
    PRIMARY KEY (region, id)
) PARTITION BY LIST (region);
CREATE TABLE events_east PARTITION OF events FOR VALUES IN ('east');
CREATE TABLE events_other PARTITION OF events DEFAULT PARTITION BY LIST (region);
CREATE TABLE events_north PARTITION OF events_other DEFAULT;
CREATE TABLE events_west (remark text, gone int, "order" int, id int NOT NULL, region text NOT NULL, uid uid);
ALTER TABLE events_west DROP COLUMN gone;
ALTER TABLE events ATTACH PARTITION events_west FOR VALUES IN ('west');

CREATE TABLE tickets (
    uid uid,
    id int PRIMARY KEY,
    event int,
    region text,
    FOREIGN KEY (region, event) REFERENCES events ON DELETE CASCADE ON UPDATE CASCADE
);

CREATE TABLE visits (
    uid uid,
    account citext REFERENCES accounts ON DELETE CASCADE ON UPDATE CASCADE,
    document json,
    note text
);

-- tables.py adds a column for each type.
CREATE TABLE things (uid uid, gone int, id int PRIMARY KEY);
ALTER TABLE things DROP COLUMN gone;

CREATE TABLE totals (
    uid uid,
    id int PRIMARY KEY,
    hits int2 CHECK (hits <> 13),
    balance numeric(5, 2),
    credit price,
    cash money,
    share float4,
    note text
);

-- Cases restart this sequence, so that new members take the keys of old ones.
CREATE TABLE members (uid uid, id serial PRIMARY KEY, points int, nickname text);
CREATE TABLE wallets (
    uid uid,
    member int PRIMARY KEY REFERENCES members ON DELETE CASCADE ON UPDATE CASCADE,
    coins int
);
CREATE TABLE cards (
    uid uid,
    id int PRIMARY KEY,
    member int REFERENCES members ON DELETE CASCADE ON UPDATE CASCADE,
    label text
);

CREATE TABLE audit (uid int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, action text);
CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql
    AS 'BEGIN INSERT INTO public.audit (action) VALUES (TG_TABLE_NAME || TG_OP); RETURN NULL; END';
CREATE TRIGGER audit AFTER INSERT OR UPDATE OR DELETE ON orders FOR EACH ROW EXECUTE FUNCTION audit();
CREATE TRIGGER audit AFTER INSERT OR UPDATE OR DELETE ON events FOR EACH ROW EXECUTE FUNCTION audit();
CREATE TRIGGER audit AFTER DELETE ON nodes FOR EACH STATEMENT EXECUTE FUNCTION audit();
CREATE TRIGGER audit AFTER INSERT ON tickets FOR EACH ROW EXECUTE FUNCTION audit();
CREATE TRIGGER audit AFTER INSERT ON cards FOR EACH ROW EXECUTE FUNCTION audit();
ALTER TABLE nodes ENABLE ALWAYS TRIGGER audit;
ALTER TABLE tickets DISABLE TRIGGER audit;

CREATE FUNCTION count_versions() RETURNS trigger LANGUAGE plpgsql
    AS 'BEGIN NEW.version = OLD.version + 1; RETURN NEW; END';
CREATE TRIGGER versions BEFORE UPDATE ON bookings FOR EACH ROW EXECUTE FUNCTION count_versions();
