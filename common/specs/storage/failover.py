"""The one key with which a service puts automatic failover before the safety of its data (pure).

It is stored as a label of the service, which Docker's client can send too. The volume policy `empty` is an earlier
spelling of `always`.
"""

from typing import Final

from pyswarm.proto.model.spec import ServiceSpec
from pyswarm.proto.model.states import VolumePolicy

FAILOVER_LABEL: Final = "com.pyswarm.failover"
SAFE: Final = "safe"
ALWAYS: Final = "always"
FAILOVER_MODES: Final = {SAFE: SAFE, ALWAYS: ALWAYS}


def always_fails_over(spec: ServiceSpec) -> bool:
    """Whether a replica goes on without its data, or beside a task that may still write it, rather than wait."""
    return spec.labels.get(FAILOVER_LABEL) == ALWAYS or spec.volume_policy is VolumePolicy.EMPTY


def failover_advice(service_name: str) -> str:
    """Return how to choose `always`, to end a sentence that says what that costs."""
    return f"`pyswarm service update --failover {ALWAYS} {service_name}` (in its file, `deploy.failover: {ALWAYS}`)"
