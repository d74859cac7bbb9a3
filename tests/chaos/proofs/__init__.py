"""The invariant checks that follow a chaos run, by topic. Each yields a message per violation."""
