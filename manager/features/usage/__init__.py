"""Resource usage on the leader: the nodes' latest samples, their sums, an hour of history, and the Usage service.

Everything is kept in memory, and starts empty on each new leader. Agents take the samples (worker/agent/usage/).
"""
