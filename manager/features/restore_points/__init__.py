"""Restore points: take them for releases, return volumes to them, and let them expire."""
