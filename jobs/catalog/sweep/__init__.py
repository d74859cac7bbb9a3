"""Storage scans, which find orphaned files and missing files."""
