"""Restore drills: restore a backup into a temporary server and compare it with what was dumped."""
