"""Streams between a client and a process in a container, for attach and exec, and the registry of exec instances.

Request parsing and validation are in `routes/`.
"""
