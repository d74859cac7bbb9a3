"""The former name of `abandon_deletions`, kept as an alias."""

from jobs.management.commands.abandon_deletions import Command

__all__ = ["Command"]
