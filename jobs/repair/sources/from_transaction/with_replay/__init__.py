"""Taking the values of a revert from recoveries to both sides of its commits."""
