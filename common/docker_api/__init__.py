"""Convert between pyswarm's objects and the JSON of the Docker Engine API (pure). Used by the CLI and the engine."""
