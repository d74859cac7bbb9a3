"""Simulated user actions during a chaos run, by topic.

Each action takes a random number generator and returns a description of its outcome.
"""
