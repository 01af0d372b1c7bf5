"""The parts of Docker's JSON that only the API server uses (pure). The CLI shares `common.docker_api`."""
