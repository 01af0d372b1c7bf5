"""Attach: connect clients to the standard streams and terminal of a container's main process."""
