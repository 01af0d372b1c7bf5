"""The shop's `/admin` route with a password, and a visitor who keeps asking for it without one.

The shop's open route leads to the same program, so `/admin` is open whenever this route is missing.
"""

import http.client
import threading
from base64 import b64encode
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import cycle
from pathlib import Path
from typing import Any

from lib.lifecycle.site import ADMIN_PATH, DOMAIN
from lib.lifecycle.terminal import Violation
from lib.routes.password_hashes import BCRYPT, OTHER_BCRYPT
from lib.routes.route_lab import RouteClient, RouteResponse
from lib.util.threads import in_background

_HASHES = {"secret": BCRYPT, "other": OTHER_BCRYPT}
_SPELLINGS = (ADMIN_PATH, "/%61dmin", "/x/../admin/users")
_VISIT_INTERVAL_SECONDS = 0.2


class AdminRoute:
    """`options` are the route's keys in the stack file, which has no such route while they are empty."""

    def __init__(self, users_file: Path) -> None:
        self.users_file = users_file
        self.options: dict[str, Any] = {}
        self.password = ""
        self.must_be_protected = False
        self._open_paths: list[str] = []
        self.change_password()

    def change_password(self) -> None:
        self.password = next(password for password in _HASHES if password != self.password)
        self.users_file.write_text(f"ann:{_HASHES[self.password]}\n")

    @contextmanager
    def visiting(self, client: RouteClient) -> Iterator[None]:
        with in_background(lambda stop: self._visit(client, stop)):
            yield

    def check_never_open(self) -> None:
        if self._open_paths:
            raise Violation(f"{self._open_paths[0]} answered without a password ({len(self._open_paths)} responses)")

    def _visit(self, client: RouteClient, stop: threading.Event) -> None:
        for path in cycle(_SPELLINGS):
            if self.must_be_protected and is_served(get_page(client, path=path)) and self.must_be_protected:
                self._open_paths.append(path)  # the second test excludes a rollback that began during the request
            if stop.wait(_VISIT_INTERVAL_SECONDS):
                return


def get_page(
    client: RouteClient, password: str = "", *, domain: str = DOMAIN, path: str = ADMIN_PATH
) -> RouteResponse | None:
    """Return None if no proxy answers."""
    headers = {"Authorization": f"Basic {b64encode(f'ann:{password}'.encode()).decode()}"} if password else {}
    try:
        return client.get(f"https://{domain}{path}", headers, timeout_seconds=3)
    except (OSError, http.client.HTTPException):
        return None


def is_served(response: RouteResponse | None) -> bool:
    return response is not None and response.status == http.client.OK
