"""Whether a key may name another row by now.

`key_history` collects the facts from `sequence_log`, `old_keys` and `truncations`, and `verdict` judges them.
"""
