"""Faults injected into pgbr and its dependencies, with one module for each kind."""
