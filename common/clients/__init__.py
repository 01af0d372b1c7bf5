"""Client operations shared by the CLI and the Docker API: reaching managers, lookups and image pushes."""
