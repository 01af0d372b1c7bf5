"""Code shared by pyswarmd and its daemons: socket handover, heartbeats, one-shot commands and the socket client."""
