"""Docker's exit status and wording for a container that failed to start (pure)."""

from typing import Final

from pyswarm.proto.errors import FailedPrecondition, Reason

START_FAILED_STATUS: Final = 125
_STATUS_BY_SYSTEM_ERROR: Final = {"no such file or directory": 127, "permission denied": 126, "is a directory": 126}
"""Docker's clients search the message for these texts of the C library, whichever step of the start has failed."""

_DOCKER_PHRASES: Final = {
    '" not found in $PATH': '": executable file not found in $PATH',
    "no such file in the image": "no such file or directory in the image",
    ": Permission denied": ": permission denied",
    ": Is a directory": ": is a directory",
    ": No such file or directory": ": no such file or directory",
}


def failed_start_status(error: Exception) -> int:
    """Return the exit status of `docker run` for this error."""
    if not isinstance(error, FailedPrecondition):
        return START_FAILED_STATUS
    if error.reason == Reason.COMMAND_NOT_FOUND:
        return 127
    message = in_docker_wording(error.message)
    return next((status for text, status in _STATUS_BY_SYSTEM_ERROR.items() if text in message), START_FAILED_STATUS)


def in_docker_wording(cause: str) -> str:
    """Reword the runtime's `cause`, because Docker's clients derive their exit status from the message."""
    for ours, docker_phrase in _DOCKER_PHRASES.items():
        cause = cause.replace(ours, docker_phrase)
    return cause
