"""How to connect to a database that was added to pgbr, and how to recognize pgbr's own."""
