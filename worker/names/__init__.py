"""Names for containers: `pyswarm-names`, which answers at 127.0.0.11, and the worker's side of it.

The server (main.py and what it imports) has the standard library alone, so that it stays small. The worker's side
(names.py) writes the file that the server answers by. Routes and links are worker/network's.
"""
