"""Translate container start errors into Docker's wording, from which its clients derive their exit status (pure)."""

from typing import Final

START_FAILED_STATUS: Final = 125
_STATUS_BY_PHRASE: Final = {
    "executable file not found": 127,
    "no such file or directory": 127,
    "permission denied": 126,
    "is a directory": 126,
}
_DOCKER_PHRASES: Final = {
    '" not found in $PATH': '": executable file not found in $PATH',
    "no such file in the image": "no such file or directory in the image",
    ": Permission denied": ": permission denied",
    ": Is a directory": ": is a directory",
    ": No such file or directory": ": no such file or directory",
}


def failed_start(cause: str) -> tuple[str, int]:
    """Return the runtime's `cause` in Docker's wording, and the exit status of `docker run` for it."""
    for ours, docker_phrase in _DOCKER_PHRASES.items():
        cause = cause.replace(ours, docker_phrase)
    return cause, next((status for phrase, status in _STATUS_BY_PHRASE.items() if phrase in cause), START_FAILED_STATUS)
