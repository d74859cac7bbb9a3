"""The evidence that a key may name another row by now, and the rules that judge it."""
