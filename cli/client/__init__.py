"""The CLI's clients: for the control API, pyswarmd's socket and this node's other daemons."""

from pyswarm.proto import legacy_imports

legacy_imports.install()
