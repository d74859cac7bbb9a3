"""The Gunicorn worker, which serves pages and event streams from one thread pool."""
