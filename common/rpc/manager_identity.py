"""Find out which manager listens at an address, for a node whose own or whose managers' addresses may have changed."""

import asyncio
import ssl
from typing import Final

from pyswarm.common.concurrency.timeouts import time_limit
from pyswarm.common.log import get_logger
from pyswarm.common.pki.identity import identity_of
from pyswarm.common.pki.roles import MANAGER_NAME
from pyswarm.common.rpc.expired import bootstrap_address
from pyswarm.common.rpc.root_download import unverified_tls_context
from pyswarm.common.values.hosts import without_port
from pyswarm.proto.errors import SwarmError

log = get_logger(__name__)

PROBE_SECONDS: Final = 2.0
"""Allows for TCP's SYN retransmission after one second."""


async def manager_id_at(api_address: str) -> str:
    """Return the node id in the certificate of the manager at HOST:PORT, or "". It is not verified; nothing is sent."""
    address = bootstrap_address(api_address)
    host, port = without_port(address), int(address.rpartition(":")[2])
    try:
        async with time_limit(PROBE_SECONDS):
            _, writer = await asyncio.open_connection(
                host, port, ssl=unverified_tls_context(), server_hostname=MANAGER_NAME
            )
        certificate = writer.get_extra_info("ssl_object").getpeercert(binary_form=True)
        writer.transport.abort()
        return identity_of(ssl.DER_cert_to_PEM_cert(certificate).encode()).node_id
    except (OSError, OverflowError, SwarmError) as error:  # OverflowError: the port after 65535
        log.debug("no manager answers", address=api_address, reason=str(error))
        return ""
