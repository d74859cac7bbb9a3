"""Configuration files: exporting an account's objects as TOML, and applying such a file."""
