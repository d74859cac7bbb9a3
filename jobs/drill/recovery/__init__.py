"""Recovery drills, which are automatic tests of a server's point-in-time recovery."""
