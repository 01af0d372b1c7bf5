"""Resource usage on the leader: the nodes' latest samples, their sums, an hour of history, and the Usage service.

These are kept in memory, and start empty on each new leader. Agents take the samples (worker/agent/usage/).
The leader also measures the scopes that have a disk quota, and stores which of them exceed it.
"""
