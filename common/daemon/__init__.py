"""What pyswarmd and the daemons it supervises share: socket handover, liveness heartbeat, one-shot commands and the
supervisor client.
"""
