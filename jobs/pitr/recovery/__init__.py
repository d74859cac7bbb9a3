"""Point-in-time recoveries and their drills."""
