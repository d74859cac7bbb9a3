"""The interface between the worker and a job's code: outcomes, cancellation and progress."""
