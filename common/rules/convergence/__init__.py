"""Whether a service has come up after a request, or never will (pure). The leader and the clients share it."""
