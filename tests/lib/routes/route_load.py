"""Keep a route under load, and check that no request fails."""

import http.client
from collections import Counter
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from threading import Event
from urllib.parse import urlsplit

from lib.routes.route_lab import RouteClient


@contextmanager
def lossless_load(clients: Sequence[RouteClient], url: str) -> Iterator[None]:
    """Send POST requests through every client, on new and on kept connections, and never retry one."""
    stop = Event()
    with ThreadPoolExecutor(2 * len(clients)) as pool:
        futures = [
            pool.submit(_send, client, url, mode, stop) for client in clients for mode in ("close", "keep-alive")
        ]
        try:
            yield
        finally:
            stop.set()
    outcomes = sum((future.result() for future in futures), Counter())
    print(outcomes)
    assert set(outcomes) == {200}, outcomes


def _send(client: RouteClient, url: str, mode: str, stop: Event) -> Counter[int | str]:
    outcomes: Counter[int | str] = Counter()
    while not stop.wait(0.01):
        try:
            with closing(client.connection(url)) as connection:
                while connection.sock is not None and not stop.wait(0.01):
                    connection.request("POST", urlsplit(url).path, headers={"Connection": mode})
                    response = connection.getresponse()
                    response.read()
                    outcomes[response.status] += 1
        except (OSError, http.client.HTTPException) as error:
            outcomes[f"{mode}: {error!r}"] += 1
    return outcomes
