"""The tools of every kind of job: its interface to the worker, findings, progress and temporary files."""
