"""The definitions of live tables, and the SQL that names and compares their rows."""
