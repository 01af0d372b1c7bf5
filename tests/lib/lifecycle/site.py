"""The stack `shop`, which is the awkward application behind a route, and a client that keeps writing rows to it."""

import http.client
import threading
import time
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from itertools import count
from pathlib import Path
from typing import Any

from lib.applications.awkward_app import PORT, awkward_stack
from lib.lifecycle.ledger import Ledger
from lib.routes.route_lab import RouteClient
from lib.util.threads import in_background

STACK, WEB, DATABASE, VOLUME, SECRET, DOMAIN = "shop", "shop_web", "shop_db", "shop_data", "shop_key", "shop.test"
PROXY, ADMIN_PATH, USERS = "shop_proxy", "/admin", "users"

STORAGE = {
    "local": {},
    "cluster": {"driver": "cluster"},
    "standby": {"driver": "cluster", "driver_opts": {"standby": "10s"}},
}
"""The definitions of the database's volume."""

_WRITE_INTERVAL_SECONDS = 0.4


def stack_of(
    image: str,
    storage: str,
    key_file: Path,
    *,
    version: str,
    changes: Mapping[str, Mapping[str, Any]],
    admin_options: Mapping[str, Any],
    domain: str = DOMAIN,
) -> dict[str, Any]:
    """`changes` replaces keys of the services that it names; `environment` and `update_config` are merged.

    With `admin_options` there is a second route, whose users are in a file next to `key_file`.
    """
    admin_routes = [{"host": domain, "path": ADMIN_PATH, "target": PORT, **admin_options}] if admin_options else []
    stack = awkward_stack(image, key_file=key_file, ports=[f"{domain}:{PORT}/https", *admin_routes], version=version)
    services, quick = stack["services"], {"monitor": "1s", "progress_deadline": "30s"}
    restarts = {"restart_policy": {"delay": "1s"}}
    services["db"]["deploy"] = {"placement": {"constraints": ["node.role==worker"]}, **restarts, "update_config": quick}
    services["proxy"]["deploy"] = {"replicas": 2, **restarts, "update_config": quick, "rollback_config": quick}
    services["web"]["deploy"] = {"replicas": 2, **restarts, "update_config": {"progress_deadline": "30s"}}
    for name, keys in changes.items():
        service, keys = services[name], dict(keys)
        if update_config := keys.pop("update_config", None):
            service["deploy"]["update_config"] = service["deploy"]["update_config"] | update_config
        service.update(keys, environment=service.get("environment", {}) | keys.get("environment", {}))
    stack["volumes"]["data"] = STORAGE[storage]
    if admin_options:
        stack["secrets"][USERS] = {"file": str(key_file.with_name(USERS))}
    return stack


class Site:
    """The site as a visitor sees it: through the route, from outside the cluster."""

    def __init__(self, client: RouteClient, ledger: Ledger, *, domain: str = DOMAIN) -> None:
        self._client = client
        self._ledger = ledger
        self._domain = domain
        self.last_failure = ""

    @contextmanager
    def writing(self) -> Iterator[None]:
        with in_background(self._write):
            yield

    def rows(self) -> frozenset[int] | None:
        """Return None if the site does not answer."""
        body = self._request("GET", "/rows")
        return None if body is None else frozenset(map(int, body.split()))

    def identity(self) -> str | None:
        """Return the version and the secret of the task that answers."""
        return self._request("GET", "/")

    def add(self, row: int) -> bool:
        """Return whether the site has acknowledged the row."""
        return self._request("POST", f"/{row}") is not None

    def _write(self, stop: threading.Event) -> None:
        for row in count(1):
            if self.add(row):
                self._ledger.acknowledge(row, at=time.monotonic())
            if stop.wait(_WRITE_INTERVAL_SECONDS):
                return

    def _request(self, method: str, path: str) -> str | None:
        try:
            with closing(self._client.connection(f"https://{self._domain}", timeout_seconds=3)) as connection:
                connection.request(method, path)
                response = connection.getresponse()
                body = response.read().decode()
        except (OSError, http.client.HTTPException) as error:
            self.last_failure = repr(error)
            return None
        if response.status != http.client.OK:
            self.last_failure = f"{response.status} {body[:200]}"
            return None
        return body
