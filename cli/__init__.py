"""The `pyswarm` command: a client of the control API, pyswarmd and the local runtime. Imports no daemon's code."""
