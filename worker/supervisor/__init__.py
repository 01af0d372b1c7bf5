"""The parts of `pyswarmd`: which daemons a node runs, and how a node joins and leaves a cluster.

Standard library only, and no slow imports: the supervisor must start even if everything else is broken.
"""
