"""Convert the flags of `run`, `create` and `container update` to the request body that Docker's CLI would send.

The CLI and the Docker API share one parser for that body (common/docker_api/container_body), so both create the same
container.
"""
