"""The endpoints for probes, monitors and Prometheus."""
