"""`pyswarm up` and `pyswarm down`. The steps that they run are in `cli/projects`."""
