"""Registers the account pages. Django's admin autodiscovery imports this module."""

from dashboard.accounts import admin  # noqa: F401
