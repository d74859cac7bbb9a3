"""Every interface: web pages, commands, the HTTP API, configuration files and metrics.

The services' messages name flags in backticks, which each interface renders in its own terms
(`pgbr.util.references`). Unquoted user text that spells such a flag is rendered too.
"""
