"""PySyncObj, and the guard layer around it that makes it conform to the Raft paper."""
