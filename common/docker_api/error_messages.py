"""Reword errors to begin with Docker's wording, which scripts match (pure).

Our own message and remedy follow. Errors from starting a container are translated in `failed_start.py`.
"""

from collections.abc import Iterable, Mapping
from typing import Final

from pyswarm.proto.errors import Reason, SwarmError

_REGISTRY_MESSAGES: Final[Mapping[str, str]] = {
    Reason.CONNECTION_REFUSED: "dial tcp {registry}: connect: connection refused",
    Reason.HOST_NOT_FOUND: "dial tcp: lookup {host}: no such host",
    Reason.LOGIN_REQUIRED: "no basic auth credentials",
    Reason.UNTRUSTED_CERTIFICATE: "tls: failed to verify certificate: x509",
}


def registry_message(error: SwarmError, registry: str) -> str | None:
    """Return Docker's message for a failure to reach or log in to a registry, or None for any other error."""
    if (template := _REGISTRY_MESSAGES.get(error.reason)) is None:
        return None
    # The runtime's message may end with the same words.
    cause = error.message.removesuffix(f": {template}")
    return f"{template.format(registry=registry, host=registry.partition(':')[0])}: {cause}"


def failed_run_message(command: str, exit_code: int) -> str:
    return f"The command '{command}' returned a non-zero code: {exit_code}"


def unused_arguments_message(names: Iterable[str]) -> str:
    return f"One or more build-args [{' '.join(names)}] were not consumed"
