-- The superuser owns the database and grants everything to the application, which owns and alters its tables.
-- A policy names a second login, and a function runs with its owner's privileges.
CREATE ROLE helpdesk LOGIN PASSWORD 'helpdesk';
CREATE ROLE portal LOGIN PASSWORD 'portal';
CREATE DATABASE live;
GRANT ALL ON DATABASE live TO helpdesk;

\connect live
GRANT ALL ON SCHEMA public TO helpdesk;
SET ROLE helpdesk;
CREATE EXTENSION citext;
CREATE TYPE urgency AS ENUM ('low', 'high');
CREATE TABLE tickets (id serial PRIMARY KEY, subject citext, urgency urgency, internal bool);
CREATE TABLE replies (id serial PRIMARY KEY, ticket int REFERENCES tickets);
INSERT INTO tickets (subject, internal) VALUES ('Printer', false), ('Payroll', true);
INSERT INTO replies (ticket) VALUES (1), (2);
ALTER TABLE tickets ENABLE ROW LEVEL SECURITY;
CREATE POLICY published ON tickets TO portal USING (NOT internal);
GRANT SELECT ON tickets TO portal;
CREATE FUNCTION activity() RETURNS text LANGUAGE sql SECURITY DEFINER
    RETURN current_user || ' ' || (SELECT count(*) FROM replies);
