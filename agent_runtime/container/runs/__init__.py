"""The runs of restartable containers: their state on disk, and the reset between one run and the next.

`lifecycle.py` decides what is allowed in which phase, as it does for all containers.
"""
