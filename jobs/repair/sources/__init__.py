"""The ways to find the old and the new form of each row that a mistake changed."""
