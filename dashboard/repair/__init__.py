"""The form that starts a repair. A repair job's pages are in `jobs.admin.restores`."""
