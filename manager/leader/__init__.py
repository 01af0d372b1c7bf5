"""The leader's control loops (I/O). They start once this manager is elected and caught up, and are
cancelled on loss.
"""
