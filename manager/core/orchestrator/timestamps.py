"""Interpret stored timestamps after a clock was set back (pure).

Each timestamp comes from the clock of the manager that was the leader then. A leader whose clock was ahead leaves
timestamps that lie in the future once the clock is corrected or another manager leads. Waiting for them would stall a
restart or an update for as long as the clock was off.
"""

SKEW_SECONDS = 60.0
"""How far the clocks of two managers may differ. A timestamp no further ahead than this is waited for."""


def past_timestamp(timestamp: float, *, now: float) -> float:
    """Return the timestamp of a past event, or 0 if it lies too far in the future to be true."""
    return timestamp if timestamp <= now + SKEW_SECONDS else 0.0
