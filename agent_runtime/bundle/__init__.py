"""Build and validate OCI runtime specs (`config.json`), and compile them into start programs. Pure."""
