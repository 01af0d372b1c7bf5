"""The top-level packages below `pyswarm`, each of which is a folder of the repository.

setup.py runs this file before anything is installed, so it imports nothing. The Makefile reads the line with sed.
"""

PACKAGES = ("proto", "common", "cli", "engine", "manager", "worker", "agent_runtime", "deploy")
