"""What a project builds, which files each build reads, and whether it must run again."""
