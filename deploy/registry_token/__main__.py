"""`python -m pyswarm.deploy.registry_token HOST CLIENT_ID`: print a token or a failure as JSON."""

import asyncio
import os
import sys
from collections.abc import Mapping
from typing import Final

import aiohttp
import msgspec

from pyswarm.common import set_up_process
from pyswarm.common.clock import SYSTEM_CLOCK
from pyswarm.common.concurrency.timeouts import repair_timeouts
from pyswarm.common.node.logins.machine_tokens import RegistryToken, TokenFailure
from pyswarm.common.pki.client_tls import client_tls_context
from pyswarm.common.values.cloud_registries import parse_cloud_registry
from pyswarm.deploy.registry_token.acr import acr_token
from pyswarm.deploy.registry_token.ecr import ecr_token
from pyswarm.proto.errors import InvalidArgument, PermissionDenied, SwarmError

_METADATA_URL: Final = "http://169.254.169.254"
_TIMEOUT_SECONDS: Final = 25.0
"""Shorter than the runtime's timeout for this program."""


def main() -> None:
    host, client_id = sys.argv[1:]
    repair_timeouts()
    sys.stdout.buffer.write(msgspec.json.encode(asyncio.run(get_token(host, client_id, os.environ))))


async def get_token(host: str, client_id: str, environment: Mapping[str, str]) -> RegistryToken | TokenFailure:
    metadata_url = environment.get("PYSWARM_METADATA_ENDPOINT", _METADATA_URL).rstrip("/")
    try:
        registry = parse_cloud_registry(host)
        # The metadata service is never reached through a proxy; the clouds' APIs may be.
        async with (
            asyncio.timeout(_TIMEOUT_SECONDS),
            aiohttp.ClientSession() as direct,
            aiohttp.ClientSession(connector=aiohttp.TCPConnector(ssl=client_tls_context()), trust_env=True) as proxied,
        ):
            if registry.cloud == "aws":
                return await ecr_token(
                    registry, direct, proxied, metadata_url=metadata_url, environment=environment, clock=SYSTEM_CLOCK
                )
            return await acr_token(
                registry,
                direct,
                proxied,
                client_id=client_id,
                metadata_url=metadata_url,
                environment=environment,
                clock=SYSTEM_CLOCK,
            )
    except TimeoutError:
        return TokenFailure(f"no token within {_TIMEOUT_SECONDS:g} s", "Check that this machine can reach the cloud.")
    except SwarmError as error:
        return TokenFailure(error.message, error.remedy, isinstance(error, PermissionDenied | InvalidArgument))


if __name__ == "__main__":
    set_up_process()
    main()
