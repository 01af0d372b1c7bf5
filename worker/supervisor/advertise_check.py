"""Check that this machine is reachable at its advertise address.

The address need not be local: behind NAT, or with a cloud's public address, no local interface has it. In that case the
machine connects to itself through that address.
"""

import asyncio
import os
import socket
from contextlib import suppress
from ipaddress import ip_address

from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.paths import API_PORT

CONNECT_SECONDS = 3.0
"""Allows for TCP's SYN retransmission after one second."""


async def check_reachable(address: str, *, port: int = API_PORT) -> None:
    """Raise FailedPrecondition if a connection to `address` does not reach this machine."""
    if not address or _is_local(address):
        return
    nonce = os.urandom(16)

    async def send_nonce(_reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(nonce)
        with suppress(ConnectionError):
            await writer.drain()
        writer.close()

    try:
        server = await asyncio.start_server(send_nonce, "::" if ip_address(address).version == 6 else "0.0.0.0", port)
    except OSError:
        return  # the manager cannot bind the port either, and will report that
    async with server:
        if await _read_from(address, port) != nonce:
            raise FailedPrecondition(
                f"this machine has no address {address}, and connections to it do not reach this machine",
                remedy="Pass one of the addresses that `ip address` lists to --advertise-addr.",
            )


def _is_local(address: str) -> bool:
    family = socket.AF_INET6 if ip_address(address).version == 6 else socket.AF_INET
    with socket.socket(family, socket.SOCK_DGRAM) as probe:
        try:
            probe.bind((address, 0))
        except OSError:
            return False
    return True


async def _read_from(address: str, port: int) -> bytes:
    try:
        async with asyncio.timeout(CONNECT_SECONDS):
            reader, writer = await asyncio.open_connection(address, port)
            try:
                return await reader.read(16)
            finally:
                writer.close()
    except (OSError, TimeoutError):
        return b""
