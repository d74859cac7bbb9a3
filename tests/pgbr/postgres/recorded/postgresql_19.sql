-- postgresql_19.dump is this database, written by 19rc1 with: pg_dump --format=custom --statistics
CREATE TABLE orders (id int PRIMARY KEY, a int, b int);
INSERT INTO orders SELECT n, n % 5, n % 7 FROM generate_series(1, 20) n;
CREATE STATISTICS spread (ndistinct) ON a, b FROM orders;
CREATE TABLE secrets (id int PRIMARY KEY);
CREATE SCHEMA "Odd). schema";
CREATE TABLE "Odd). schema"."EXCEPT ""x""" ();
ANALYZE;
CREATE PUBLICATION most FOR ALL TABLES EXCEPT (TABLE secrets, TABLE "Odd). schema"."EXCEPT ""x"""), ALL SEQUENCES;
CREATE PUBLICATION counters FOR ALL SEQUENCES;
CREATE PUBLICATION "EXCEPT" FOR TABLE orders;
ALTER DATABASE recorded SET session_preload_libraries = NULL;
