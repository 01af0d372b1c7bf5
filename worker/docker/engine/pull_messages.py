"""Translate the parts of an image pull: the login that is sent, and the progress and errors that come back (pure)."""

import base64
import json
from typing import Final

from pyswarm.common.docker_api.json_object import JsonObject
from pyswarm.common.values.image_reference import login_key
from pyswarm.proto.errors import (
    InvalidArgument,
    NotFound,
    PermissionDenied,
    Reason,
    ResourceExhausted,
    SwarmError,
    Unavailable,
)
from pyswarm.proto.model.logins import Login
from pyswarm.proto.v1 import runtime_pb2 as pb

_WRONG_PLATFORM: Final = ("no matching manifest", "no match for platform", "cannot be used on this platform")
_ACCESS_DENIED: Final = (
    "unauthorized",
    "no basic auth credentials",
    "denied:",
    "403 forbidden",
    "authorization failed",
)
_NOT_FOUND: Final = ("manifest unknown", ": not found")
_DISK_FULL: Final = ("no space left on device", "not enough space on the disk")


def auth_header(login: Login, registry: str) -> str:
    """Return the value of `X-Registry-Auth`. Raises InvalidArgument."""
    try:
        username, _, password = base64.b64decode(login.password).decode().partition(":")
    except ValueError:
        # Not chained: the cause quotes the password.
        raise InvalidArgument(f"the login for {registry} is malformed", remedy="Log in again.") from None
    auth_config = {
        "username": username,
        "password": password,
        "identitytoken": login.identity_token,
        "registrytoken": login.registry_token,
        "serveraddress": login_key(registry),
    }
    return base64.urlsafe_b64encode(json.dumps(auth_config).encode()).decode()


def pull_error(message: str, registry: str) -> SwarmError:
    """Classify a failed pull by its text, which is all that the Engine gives for status 500 and inside the stream.

    A cause that is not recognized is Unavailable, so that the task retries and shows the message.
    """
    text = message.lower()
    if any(phrase in text for phrase in _WRONG_PLATFORM):
        remedy = "Use an image for this node's platform, or constrain the service to other nodes."
        return NotFound(message, remedy=remedy, reason=Reason.NO_MATCHING_PLATFORM)
    if any(phrase in text for phrase in _ACCESS_DENIED):
        remedy = f"Deploy with `--with-registry-auth`, or run `docker login {registry}` on the node."
        return PermissionDenied(message, remedy=remedy, reason=Reason.LOGIN_REQUIRED)
    if any(phrase in text for phrase in _DISK_FULL):
        return ResourceExhausted(message, remedy="Free disk space on the node; `docker system df` shows what uses it.")
    if any(phrase in text for phrase in _NOT_FOUND):
        return image_not_found(message)
    return Unavailable(message, remedy=f"Check that the node's Docker Engine can reach and trusts {registry}.")


def image_not_found(message: str) -> NotFound:
    remedy = "Check the image's name and the registry login. A node with Docker Engine pulls only from registries."
    return NotFound(message, remedy=remedy, reason=Reason.IMAGE_NOT_FOUND)


class PullTranslator:
    """Adds the image's totals to the messages of one pull. They grow as the Engine begins to download each layer."""

    def __init__(self) -> None:
        self._layers: dict[str, tuple[int, int]] = {}
        """The bytes received and the size, by layer."""
        self._received = self._size = 0

    def progress(self, message: JsonObject) -> pb.PullProgress:
        status, layer = message.text("status"), message.text("id")
        if not layer or status.startswith("Pulling from"):  # this message's id is the tag
            return pb.PullProgress(status=status)
        detail = message.inner("progressDetail")
        current, total = (min(max(0, detail.integer(name)), 2**48) for name in ("current", "total"))
        old_received, old_size = self._layers.get(layer, (0, 0))
        if status == "Downloading":
            received, size = current, max(current, total)
        elif status in ("Download complete", "Extracting", "Pull complete"):
            received, size = old_size, old_size
        else:
            received, size = old_received, old_size
        self._layers[layer] = received, size
        self._received += received - old_received
        self._size += size - old_size
        return pb.PullProgress(
            status=status,
            layer=layer,
            current_bytes=current,
            total_bytes=total,
            image_current_bytes=self._received,
            image_total_bytes=self._size,
        )
