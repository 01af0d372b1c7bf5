"""The agent: runs assigned tasks, talks to the dispatcher, publishes logs, enrols the node and renews its
certificate.
"""
