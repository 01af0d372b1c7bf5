"""Correct the records of `local` volumes and replicas by what the nodes have, after a restore of the managers."""
