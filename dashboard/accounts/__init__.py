"""User accounts: login, roles, sessions and transfer of ownership."""
