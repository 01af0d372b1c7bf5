"""The rtnetlink socket: send batches of requests to the kernel, and read back links, addresses and routes."""

import errno
import os
import socket
from collections.abc import Callable, Sequence
from typing import TypeVar

from pyswarm.worker.kernel import ethtool, netlink
from pyswarm.worker.kernel.netlink_socket import RESPONSE_BYTES, new_socket
from pyswarm.worker.kernel.rtnetlink.addresses import Address, decode_address, decode_labelled_address, get_addresses
from pyswarm.worker.kernel.rtnetlink.links import Link, State, decode_link, decode_state, get_link
from pyswarm.worker.kernel.rtnetlink.neighbours import (
    FdbEntry,
    Neighbour,
    decode_fdb_entry,
    decode_neighbour,
    get_fdb_entries,
    get_neighbours,
)
from pyswarm.worker.kernel.rtnetlink.routing import (
    LOCAL_TABLE,
    MAIN_TABLE,
    Route,
    Rule,
    decode_route,
    decode_rule,
    get_routes,
    get_rules,
)
from pyswarm.worker.kernel.rtnetlink.wire import Request

T = TypeVar("T")

EXISTS = (errno.EEXIST,)
NOT_FOUND = (errno.ENODEV, errno.ENOENT, errno.ESRCH, errno.EADDRNOTAVAIL)
"""Errors meaning that the link, neighbour, rule, route or address does not exist, so there is nothing to do."""

_NETLINK_LEVEL, _NETLINK_CAP_ACK, _NETLINK_EXT_ACK, _NETLINK_GET_STRICT_CHK = 270, 10, 11, 12
_EXT_ACK_MESSAGE = 1
_EXT_ACK_OFFSET = 4 + netlink.HEADER.size

_BATCH_SIZE = 128
"""Requests in one datagram. Each may fail, and a socket's default buffer holds about 200 responses."""

_FAMILIES = (socket.AF_INET, socket.AF_INET6)


class RtnetlinkSocket:
    """A netlink socket, bound to the network namespace of the thread that created it."""

    def __init__(self) -> None:
        self._socket = new_socket(socket.NETLINK_ROUTE)
        for option in (_NETLINK_CAP_ACK, _NETLINK_EXT_ACK, _NETLINK_GET_STRICT_CHK):
            self._socket.setsockopt(_NETLINK_LEVEL, option, 1)
        self._socket.bind((0, 0))
        self.port: int = self._socket.getsockname()[0]
        """The netlink port by which the kernel identifies this socket as the cause of a change."""

    def execute(self, requests: Sequence[Request], *, accept: Sequence[int] = ()) -> None:
        """Execute any number of requests in order, including those after one that fails.

        Raises OSError for the first error that is not in `accept`.
        """
        errors = [
            error
            for start in range(0, len(requests), _BATCH_SIZE)
            for error in self._send_batch(requests[start : start + _BATCH_SIZE], start + 1)
            if netlink.error_code(error[1]) not in accept
        ]
        if errors:
            number, body = errors[0]
            raise _error(f"{number} (type {requests[number - 1][0]})", body)

    def link(self, name: str) -> Link | None:
        return self._get_link(name, decode_link)

    def existing_link(self, name: str) -> Link:
        """Raises OSError when there is no such link."""
        return _require_link(self.link(name), name)

    def state(self, name: str) -> State | None:
        """Like `link`, but cheaper."""
        return self._get_link(name, decode_state)

    def existing_state(self, name: str) -> State:
        """Raises OSError when there is no such link."""
        return _require_link(self.state(name), name)

    def has_carrier(self, name: str) -> bool:
        """Whether a link passes packets.

        It drops them for a while after both ends were set up, because the kernel updates the link state asynchronously.
        Since Linux 6.8 a query forces that update. Raises OSError if there is no such link.
        """
        return self.existing_state(name).has_carrier

    def is_local_address(self, address: str) -> bool:
        """Whether an address receives packets. The kernel activates IPv6 addresses asynchronously, even without DAD."""
        return any(route.destination == address for route in self.routes(LOCAL_TABLE))

    def disable_gro(self, name: str) -> None:
        """Disable generic receive offload on a link (`ethtool -K NAME gro off`). Raises OSError."""
        ethtool.ioctl(self._socket, name, ethtool.SET_RECEIVE_OFFLOAD, 0)

    def links(self) -> list[Link]:
        return self._dump(get_link(), decode_link)

    def addresses(self, *, family: int = socket.AF_UNSPEC, link: int = 0) -> list[Address]:
        """Return the addresses of a link, or of all."""
        return self._dump(get_addresses(family, link), decode_address)

    def labelled_addresses(self) -> list[tuple[Address, str]]:
        """Return all IPv4 addresses with their labels."""
        return self._dump(get_addresses(socket.AF_INET, 0), decode_labelled_address)

    def neighbours(self, link: int = 0) -> list[Neighbour]:
        """Return the permanent neighbours on a link, or on all."""
        return self._dump(get_neighbours(link), decode_neighbour)

    def fdb_entries(self, link: int) -> list[FdbEntry]:
        return self._dump(get_fdb_entries(link), decode_fdb_entry)

    def routes(self, table: int = MAIN_TABLE, *, link: int = 0) -> list[Route]:
        """Return the routes of one table, IPv4 and IPv6: all, or those through `link`."""
        # A kernel without IPv6 answers a request for that family with the routes of all other families.
        by_family = (self._dump(get_routes(f, table, link), decode_route) for f in _FAMILIES)
        return list(dict.fromkeys(route for routes in by_family for route in routes if route.table == table))

    def rules(self, family: int) -> list[Rule]:
        return self._dump(get_rules(family), decode_rule)

    def close(self) -> None:
        self._socket.close()

    def __enter__(self) -> "RtnetlinkSocket":
        return self

    def __exit__(self, *_exception: object) -> None:
        self.close()

    def _get_link(self, name: str, decode: Callable[[bytes], T]) -> T | None:
        kind, flags, body = get_link(name)
        self._socket.send(netlink.message(kind, flags | netlink.REQUEST, 1, body))
        ((kind, _, response),) = netlink.messages(self._socket.recv(RESPONSE_BYTES))
        if kind != netlink.ERROR:
            return decode(response)
        if netlink.error_code(response) != errno.ENODEV:
            raise _error(f"for {name}", response)
        return None

    def _send_batch(self, requests: Sequence[Request], first: int) -> list[tuple[int, bytes]]:
        """Return (number, response) of each rejected request. Of the others, only the last is acknowledged."""
        last = first + len(requests) - 1
        self._socket.send(
            b"".join(
                netlink.message(kind, flags | netlink.REQUEST | (netlink.ACK if number == last else 0), number, body)
                for number, (kind, flags, body) in enumerate(requests, start=first)
            )
        )
        errors = []
        while True:
            for kind, number, body in netlink.messages(self._socket.recv(RESPONSE_BYTES)):
                if kind == netlink.ERROR and netlink.error_code(body):
                    errors.append((number, body))
                if kind == netlink.ERROR and number == last:
                    return errors

    def _dump(self, request: Request, decode: Callable[[bytes], T | None]) -> list[T]:
        request_type, flags, body = request
        self._socket.send(netlink.message(request_type, flags | netlink.REQUEST | netlink.DUMP, 1, body))
        bodies: list[bytes] = []
        while True:
            for kind, _, response in netlink.messages(self._socket.recv(RESPONSE_BYTES)):
                if kind not in (netlink.DONE, netlink.ERROR):
                    bodies.append(response)
                elif netlink.error_code(response) in (0, errno.ENOENT):  # a table without routes does not exist
                    return [item for item in map(decode, bodies) if item is not None]
                else:
                    raise _error(f"for all of type {request_type}", response)


def _require_link(link: T | None, name: str) -> T:
    if link is None:
        raise OSError(errno.ENODEV, f"rtnetlink request for {name}: {os.strerror(errno.ENODEV)}")
    return link


def _error(request: str, body: bytes) -> OSError:
    code = netlink.error_code(body)
    detail = netlink.read_text(netlink.attributes(body[_EXT_ACK_OFFSET:]).get(_EXT_ACK_MESSAGE))
    return OSError(code, f"rtnetlink request {request}: {os.strerror(code)}" + (f" ({detail})" if detail else ""))
