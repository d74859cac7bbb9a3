"""The form that starts a row history, and the timeline that is its result."""
