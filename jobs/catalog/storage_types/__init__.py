"""The types of storage. Each module defines one, and `registry` lists them."""
