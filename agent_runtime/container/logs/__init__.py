"""Container logs: read output from pipes and terminals, store it in files or send it to a log driver, read it back."""
