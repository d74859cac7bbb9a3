"""The HTTP API under /api/v1/. This file imports nothing, because django-ninja is slow to import."""
