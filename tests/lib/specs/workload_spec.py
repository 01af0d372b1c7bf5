"""A valid service with every setting that Docker's API and the flags of `service update` cannot express."""

from lib.specs.builders import a_service_spec
from lib.specs.companion_specs import a_sidecar, an_init_container
from msgspec.structs import replace

from pyswarm.proto.model.networks import NetworkReference, PortMapping
from pyswarm.proto.model.resources import Resources
from pyswarm.proto.model.spec import ContainerSpec, FileTarget, HealthConfig, Mount, SecretReference
from pyswarm.proto.model.states import MountType, StableSlots

LOGS = Mount(MountType.TASK, "logs", "/logs", in_memory=True)
DATA = Mount(MountType.VOLUME, "data", "/data", subpath="db", create_subpath=True)
PASSWORD = SecretReference("id1", "password", variable="PASSWORD")
NETWORK = NetworkReference("net", "net", (), {}, ("ready",), ("db-{{.Task.Ordinal}}",), (PortMapping(80, 8080),))

_MAIN = ContainerSpec(
    env=("USER=hunter2", "URL=$(USER):$(PASSWORD)"),
    mounts=(LOGS, DATA),
    secrets=(PASSWORD, SecretReference("id2", "key", FileTarget("key"))),
    healthcheck=HealthConfig(("HTTPS", "443/"), headers=("Token: hunter2",)),
    expand_variables=True,
    run_as_non_root=True,
)
_PLAIN = a_service_spec(container=_MAIN)
_COMPANIONS = (
    an_init_container(secrets=(PASSWORD,)),
    a_sidecar(mounts=(LOGS,), env=("TOKEN=hunter2",), reserves=Resources(memory_bytes=2**26)),
)

WORKLOAD = replace(
    _PLAIN,
    stable_slots=StableSlots.ORDERED,
    task_template=replace(
        _PLAIN.task_template, companions=_COMPANIONS, main_container="app", fs_group="7", networks=(NETWORK,)
    ),
)
