"""Decides which tests a run includes. "Tiers" in tests/README.md has the rules.

`costs` knows how long each test takes, and `recording` measures it. `tiers` finds the tests that always
run. The selector adds others: `changes` asks Git what has changed, `edits` finds the edited tests in that,
`nearness` orders the rest, and `budget` takes as many as fit. `parts` divides a tier, and `plugin` connects
all of them to pytest.
"""
