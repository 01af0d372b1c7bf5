"""A manager's real store and API in the test's process, with or without Raft and TLS."""
