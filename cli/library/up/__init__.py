"""`up` and `down`: plan a Compose project against the cluster, return the questions, and carry the plan out."""
