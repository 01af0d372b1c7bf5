"""Convert format 7 to format 8 (pure). No conversion makes a revision, so no task is replaced."""
