"""The CLI's clients: for the control API, pyswarmd's socket and this node's other daemons."""
