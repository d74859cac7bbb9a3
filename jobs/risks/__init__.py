"""Risks: harm that pgbr has found, and that only the user can accept.

A job that would cause such harm stops and changes nothing. A job that does its part, but leaves damage,
is unfinished. Users accept a risk by its name, which is therefore stable. `table` lists them all.
"""
