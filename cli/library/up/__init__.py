"""`up`: plan a Compose project against the cluster, decide what the user must be asked, and submit the release."""
