"""The checks of `pgbr doctor`."""
