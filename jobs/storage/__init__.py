"""Storage backends behind the `Store` interface: local directories and S3-compatible buckets."""
