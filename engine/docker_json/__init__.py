"""The parts of Docker's JSON that only the engine reads or writes (pure). The CLI shares `common.docker_api`."""
