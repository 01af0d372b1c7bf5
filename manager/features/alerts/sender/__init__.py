"""The child process that sends one notification. Only it imports Apprise and requests."""
