"""User accounts: roles, ownership, sessions and login."""
