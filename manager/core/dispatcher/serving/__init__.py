"""The dispatcher's I/O layer: agents' gRPC sessions, and writing their reports to the store. It decides nothing."""
