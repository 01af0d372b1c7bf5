"""Restore points: copy or snapshot the volumes of running containers at one moment."""
