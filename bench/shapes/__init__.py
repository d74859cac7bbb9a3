"""Measure how the cost of each feature grows when its input is ten times larger.

    python -m bench.shapes [--shapes NAME ...] [--features NAME ...] [--scale FACTOR] [--json FILE]

A feature has steps. Each runs a command or an API request, and loads the pages and API answers that show its
result. SQL verifies what it wrote. Each feature also runs once in an almost empty database. That shows its
fixed costs, such as starting Python, which are subtracted from those at both sizes.
"""
