"""DNS for containers: the `pyswarm-names` server at 127.0.0.11.

The server uses only the standard library, so that it stays small. It answers from a file that `worker/network/dns`
writes.
"""
