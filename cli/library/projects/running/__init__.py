"""Work on a deployed project: its containers, their logs and exits, one-off jobs and watched files."""
