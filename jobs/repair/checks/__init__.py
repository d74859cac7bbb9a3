"""The checks of an order and of its user's rights, which run before its job is enqueued."""
