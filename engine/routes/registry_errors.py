"""Convert registry connection and login failures to dockerd's status codes and message prefixes."""

from collections.abc import Iterator
from contextlib import contextmanager

from pyswarm.common.docker_api.error_messages import registry_message
from pyswarm.engine.http.errors import HttpError
from pyswarm.proto.errors import SwarmError


@contextmanager
def docker_registry_errors(registry: str) -> Iterator[None]:
    try:
        yield
    except SwarmError as error:
        if (message := registry_message(error, registry)) is None:
            raise
        raise HttpError(500, message, remedy=error.remedy) from error
