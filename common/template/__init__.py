"""The Go template engine behind `--format`, and the placeholders in specs, secrets and configs (pure)."""
