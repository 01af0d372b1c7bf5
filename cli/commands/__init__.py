"""The commands: each parses its arguments, calls the cluster and passes the result to `view`, which formats it."""
