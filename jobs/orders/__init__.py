"""The one path from a user's request to a queued restore, migration or recovery.

Commands, forms and the API parse their input, call `build` and then `approval`, and present the result.
"""
