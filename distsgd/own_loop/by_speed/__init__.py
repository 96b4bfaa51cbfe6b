"""`by_speed` in a user's loop: `steps()` leaves out the steps for which a slow worker has no time."""
