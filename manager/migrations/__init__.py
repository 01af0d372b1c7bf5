"""Convert what earlier releases have stored, so that all other code sees only today's shape.

steps.py orders the conversions. leader.py applies them after an upgrade, and offline.py for `restore` and
`--force-new-cluster`. While a manager of the previous release remains, previous_format.py converts on reading.
"""
