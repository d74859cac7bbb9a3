"""Admin pages for schedules. Importing this package registers them."""

from schedules.admin import schedules

__all__ = ["schedules"]
