"""Ask the leader about the cluster's external CAs, for `pyswarm info` and `docker info`."""

from collections.abc import Sequence
from typing import Any, Final

from pyswarm.proto.errors import SwarmError
from pyswarm.proto.v1 import ca_pb2 as pb
from pyswarm.proto.v1 import ca_pb2_grpc

TIMEOUT_SECONDS: Final = 5.0


async def external_ca_warnings(channel: Any) -> list[str]:
    """Return a warning for each external CA that fails. `channel` is a channel to a manager."""
    try:
        statuses = await external_ca_statuses(channel)
    except SwarmError as error:
        return [f"failed to check the external CAs: {error.message}"]
    return warnings_of(statuses)


async def external_ca_statuses(channel: Any) -> Sequence[pb.ExternalCAStatus]:
    stub = ca_pb2_grpc.CAStatusStub(channel)
    return list((await stub.CheckExternalCAs(pb.CheckExternalCAsRequest(), timeout=TIMEOUT_SECONDS)).external_cas)


def warnings_of(statuses: Sequence[pb.ExternalCAStatus]) -> list[str]:
    warnings = [f"the external CA {ca.url} {ca.problem}" for ca in statuses if ca.problem]
    if warnings and len(warnings) == len(statuses):
        warnings.append(
            "no certificate can be issued: nodes cannot join, be promoted or renew, and services keep running. "
            "Repair the CA, or set another server with `pyswarm update --external-ca`."
        )
    return warnings
