"""Make this machine a node of a cluster, change its addresses, and leave. pyswarmd carries out each change."""
