"""Real programs that tests deploy, and their images."""
