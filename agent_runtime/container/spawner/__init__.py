"""The spawner, which is the parent process of all containers, and the daemon's client for it."""
