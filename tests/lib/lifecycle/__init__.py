"""A cluster's life as a seeded sequence of commands and faults, with two promises checked after each step.

1. After a command exits with 0 and no warning, the site answers and has all its data.
2. Following the first remedy that a message prints loses no data that could have been kept.

Before a node is lost, `predictions.py` asks what will happen, and then compares.

To cover a new command, write an action in `actions.py` or `project_actions.py`, and give it a weight in `plan.py`.
"""
