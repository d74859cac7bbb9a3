"""Notifications about jobs and problems, by email, webhook or Apprise."""
