"""Wrappers around PostgreSQL's programs, file formats and catalogs. Independent of Django."""
