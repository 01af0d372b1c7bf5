"""DNS for containers: the `pyswarm-names` server at 127.0.0.11, and the worker's controller for it.

The server (main.py and its imports) uses only the standard library, so that it stays small. The worker's side
(controller.py) writes the file that the server answers from. Routes and links are in worker/network.
"""
