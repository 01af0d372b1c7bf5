"""`config.toml`, a node's configuration file: one schema and one parser for all daemons (pure)."""
