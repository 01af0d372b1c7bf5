"""The applications of the scenario with default settings, and the interfaces through which a user deploys them.

No spec has an option that protects anything. An application is named after its kind.
"""

from dataclasses import dataclass
from enum import Enum, auto
from random import Random
from typing import Any

from lib.managers.features import apply_stack, create_service, update_service
from lib.specs.builders import a_service_spec
from msgspec.structs import replace

from pyswarm.manager.core.operations.stacks import DeployOptions
from pyswarm.manager.store.changes import NewId, Plan
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import PROJECT_LABEL, STACK_LABEL, Service
from pyswarm.proto.model.spec import ContainerSpec, CronSchedule, Mount, ReplicatedJob, ServiceSpec, VolumeSpec
from pyswarm.proto.model.states import MountType, StableSlots

DATA = "/data"
"""Where every program that has data writes it."""

IMAGE_WITH_VOLUME = "database"
"""It declares `DATA` as a `VOLUME`."""

LOCAL_FOLDER = "/srv/local"
"""Every node has a folder of its own there, empty at first."""

NAS_FOLDER = "/mnt/nas"
"""Every node has mounted the same export there."""

EVERY_MINUTE = CronSchedule("* * * * *")
NIGHTLY = CronSchedule("0 3 * * *")
"""The virtual clock begins shortly after midnight, so this is never due."""


class Interface(Enum):
    SERVICE = auto()
    """`service create` and `service update`, also through Docker's API."""
    STACK = auto()
    UP = auto()


_NFS = VolumeSpec(options={"type": "nfs", "device": "nas:/export"})
_MOUNTS = {
    "anonymous-volume": Mount(MountType.VOLUME, target=DATA),
    "named-volume": Mount(MountType.VOLUME, "data", DATA),
    "local-folder": Mount(MountType.BIND, LOCAL_FOLDER, DATA),
    "nas-folder": Mount(MountType.BIND, NAS_FOLDER, DATA),
    "nfs-volume": Mount(MountType.VOLUME, "export", DATA, volume=_NFS),
}
_OPTIONS: dict[str, dict[str, Any]] = {
    "stable-slots": {"replicas": 2},
    "nightly-job": {"job": ReplicatedJob(1, 1), "schedule": NIGHTLY},
    "frequent-job": {"job": ReplicatedJob(1, 1), "schedule": EVERY_MINUTE},
}
_WITH_IMAGE_VOLUME = ("image-volume", "stable-slots")
_FOR_UP = ("named-volume", "nfs-volume", "nightly-job", "frequent-job")
"""For the other kinds, the client of `up` inspects images and folders, which is not simulated."""

KINDS = ("image-volume", *_MOUNTS, *_OPTIONS)


@dataclass(frozen=True)
class Application:
    name: str
    interface: Interface

    @property
    def is_job(self) -> bool:
        return "job" in _OPTIONS.get(self.name, {})

    @property
    def schedule(self) -> CronSchedule | None:
        return _OPTIONS.get(self.name, {}).get("schedule")

    def deploy(self, snapshot: Snapshot, version: int, *, recreates: bool, new_id: NewId) -> Plan:
        """Send the spec as the user has written it. Only `up` has `--force-recreate`."""
        spec = self._spec(version)
        if self.interface is not Interface.SERVICE:
            recreated = {self.name} if recreates and self.interface is Interface.UP else set()
            options = DeployOptions(recreated_services=frozenset(recreated))
            return apply_stack(snapshot, self.name, [spec], prune=False, options=options, new_id=new_id)[0]

        service = snapshot.service_by_name(self.name)
        if service is None:
            return create_service(snapshot, spec, new_id=new_id)
        spec = _with_force_update(spec, service.spec.task_template.force_update)
        return update_service(snapshot, service.id, service.version, spec)

    def _spec(self, version: int) -> ServiceSpec:
        labels = {} if self.interface is Interface.SERVICE else {STACK_LABEL: self.name}
        image = IMAGE_WITH_VOLUME if self.name in _WITH_IMAGE_VOLUME else "app"
        mounts = (_MOUNTS[self.name],) if self.name in _MOUNTS else ()
        container = ContainerSpec(f"{image}:{version}", labels=labels, mounts=mounts)

        if self.interface is Interface.UP:
            labels = {**labels, PROJECT_LABEL: self.name}
        spec = a_service_spec(self.name, container=container, labels=labels, **_OPTIONS.get(self.name, {}))
        return replace(spec, stable_slots=StableSlots.PARALLEL) if self.name == "stable-slots" else spec


def application_of(seed: int, rng: Random) -> Application:
    """Consecutive seeds take the kinds in turn, so that a few of them cover all."""
    name = KINDS[seed % len(KINDS)]
    interfaces = list(Interface) if name in _FOR_UP else [Interface.SERVICE, Interface.STACK]
    return Application(name, rng.choice(interfaces))


def force_update(snapshot: Snapshot, service: Service) -> Plan:
    """`service update --force`: recreate a service's tasks, or run a job now."""
    spec = _with_force_update(service.spec, service.spec.task_template.force_update + 1)
    return update_service(snapshot, service.id, service.version, spec)


def _with_force_update(spec: ServiceSpec, count: int) -> ServiceSpec:
    return replace(spec, task_template=replace(spec.task_template, force_update=count))
