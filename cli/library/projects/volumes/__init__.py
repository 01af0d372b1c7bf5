"""Which volumes belong to a project, how they are named, and when a deploy would hide their data."""
