"""Keep a copy away from everything but its own services and storage (pure).

`isolate` rewrites a deploy's specs where that is possible. `check_write` refuses every write of a service that is not
isolated, whichever interface it comes from, and so also what `isolate` could not cut off.
"""

import posixpath
from collections.abc import Iterator, Sequence
from functools import cached_property
from typing import Final, NamedTuple

from msgspec.structs import replace

from pyswarm.common.rules.storage.host_data import host_data_paths
from pyswarm.common.specs import log_settings
from pyswarm.common.specs.refusals import Refusal, raise_refusals
from pyswarm.common.specs.storage import backup_labels
from pyswarm.common.specs.storage.volume_options import is_bind_volume, is_cluster_mount, is_named_volume
from pyswarm.common.values.capability_names import DEFAULT_CAPABILITIES
from pyswarm.manager.core.copies.volume_names import (
    is_copyable,
    is_own_volume,
    is_temporary,
    own_volume_name,
    stand_in_volume_name,
)
from pyswarm.manager.core.references.proxy_network import without_proxy_network
from pyswarm.manager.store.changes import Change, Create, Update
from pyswarm.manager.store.kinds import YES
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.confinement import OF_CONTAINER, OF_THE_NODE, Confinement
from pyswarm.proto.model.copies import Allow, FillState, StackCopy
from pyswarm.proto.model.networks import BRIDGE, HOST, NONE, NetworkReference, NetworkSpec
from pyswarm.proto.model.objects import STACK_LABEL, Network, Service
from pyswarm.proto.model.spec import (
    ContainerSpec,
    LogDriver,
    Mount,
    ServiceSpec,
    VolumeSpec,
    containers_of,
    map_mounts,
    mounts_of,
)
from pyswarm.proto.model.states import MountType

_HARMLESS_CAPABILITIES: Final = frozenset({*DEFAULT_CAPABILITIES, "IPC_LOCK", "SYS_NICE", "SYS_RESOURCE"})
"""Databases ask for the additional ones, which give no access to other files or networks."""

_SOCKET_DIRECTORIES: Final = ("/dev", "/proc", "/run", "/tmp", "/var/run", "/var/lib/docker", "/var/lib/pyswarm")
"""A read-only mount does not keep a program from connecting to a socket, or from opening a device."""

_LOCAL_LOG_DRIVERS: Final = ("", log_settings.JSON_FILE, log_settings.LOCAL, log_settings.NONE)


class IsolatedStack(NamedTuple):
    """`notes` say what was cut off."""

    services: Sequence[ServiceSpec]
    networks: Sequence[NetworkSpec]
    notes: Sequence[str]


def isolate(
    snapshot: Snapshot, copy: StackCopy, services: Sequence[ServiceSpec], networks: Sequence[NetworkSpec]
) -> IsolatedStack:
    """Return the services and networks of a deploy as the copy may have them. Isolated specs stay as they are."""
    isolator = _Isolator(snapshot, copy, networks)
    specs = [isolator.isolated(spec) for spec in services]
    return IsolatedStack(specs, list(isolator.networks.values()), list(dict.fromkeys(isolator.notes)))


def check_write(snapshot: Snapshot, changes: Sequence[Change]) -> Sequence[Change]:
    """The hook of the feature. Raises PermissionDenied, or FailedPrecondition while a copy lacks its data."""
    if not snapshot.count("copy"):
        return ()
    written = [change.object for change in changes if isinstance(change, Create | Update)]
    new_networks = {each.id: each.spec for each in written if isinstance(each, Network)}
    for service in (each for each in written if isinstance(each, Service)):
        old = snapshot.service(service.id)
        if old is None or old.spec != service.spec:
            raise_refusals(_refusals(snapshot, old, service, new_networks))
    return ()


def _refusals(
    snapshot: Snapshot, old: Service | None, new: Service, new_networks: dict[str, NetworkSpec]
) -> Iterator[Refusal]:
    name = new.spec.name
    if old is not None and old.stack != new.stack and snapshot.find(StackCopy, old.stack) is not None:
        message = f"it has the data of a copy, and so must stay in stack {old.stack}"
        yield Refusal("service", name, "labels", message, f"Keep the label {STACK_LABEL}.")

    networks = {
        reference.network_name: new_networks.get(reference.network_id) or _stored_network(snapshot, reference)
        for reference in without_proxy_network(new.spec).task_template.networks
    }
    for network in filter(None, networks.values()):
        owner = snapshot.find(StackCopy, network.labels.get(STACK_LABEL, ""))
        if owner is not None and owner.id != new.stack and Allow.EXTERNAL_NETWORKS not in owner.allowed:
            message = f"network {network.name} belongs to the isolated copy {owner.id}, which could then reach it"
            yield Refusal("service", name, "networks", message, _remedy(owner, Allow.EXTERNAL_NETWORKS))

    if (copy := snapshot.find(StackCopy, new.stack)) is not None:
        _check_has_data(copy)
        for field, problem, remedy in _Rules(snapshot, copy).breaches(new.spec, networks):
            yield Refusal("service", name, field, f"an isolated copy of stack {copy.source} {problem}", remedy)


def _stored_network(snapshot: Snapshot, reference: NetworkReference) -> NetworkSpec | None:
    network = snapshot.find(Network, reference.network_id)
    return None if network is None else network.spec


def _check_has_data(copy: StackCopy) -> None:
    if copy.state != FillState.READY:
        raise FailedPrecondition(
            f"stack {copy.id} has no copy of the data of stack {copy.source} yet",
            remedy=f"Run `pyswarm up --name {copy.id} --data-from {copy.source}`, which waits for it or tries again.",
        )


def _remedy(copy: StackCopy, allow: Allow) -> str:
    if copy.filled_at and not copy.is_rehearsal:
        again = f"pyswarm up --name {copy.id} --data-from {copy.source} --allow {allow}"
        return f"Leave it out. To permit it, run `pyswarm down --name {copy.id}`, and then `{again}`."
    if allow is Allow.SHARED_STORAGE:
        # The first remedy must not be the one that lets a migration loose on the source's data.
        return (
            f"With --allow {Allow.EMPTY_STORAGE}, the copy gets an empty volume in its place. With --allow {allow}, it "
            "changes the real data."
        )
    return f"Leave it out in an override file (-f), or permit it with --allow {allow}."


class _Rules:
    """What one copy may not have."""

    def __init__(self, snapshot: Snapshot, copy: StackCopy) -> None:
        self._snapshot = snapshot
        self._copy = copy

    def breaches(self, spec: ServiceSpec, networks: dict[str, NetworkSpec | None]) -> Iterator[tuple[str, str, str]]:
        """Yield a field, what is wrong with it, and a remedy. `networks` are the service's, None if built in."""
        for field, problem, allow in self._permittable_breaches(spec, networks):
            if allow not in self._copy.allowed:
                yield field, problem, _remedy(self._copy, allow)

        for route in spec.endpoint_spec.routes:
            if route.host in self.foreign_hosts:
                yield "routes", f"may not route {route.host or '*'}, which another stack has", "Use another host."
        for mount in filter(is_copyable, mounts_of(spec.task_template)):
            is_shared = not is_own_volume(self._snapshot, self._copy.id, spec, mount)
            if is_shared and Allow.SHARED_STORAGE not in self._copy.allowed:
                remedy = f"Use a volume whose name starts with {self._copy.id}_."
                yield "mounts", f"may not mount the volume {mount.source}, which is not its own", remedy

    def _permittable_breaches(
        self, spec: ServiceSpec, networks: dict[str, NetworkSpec | None]
    ) -> Iterator[tuple[str, str, Allow]]:
        template = spec.task_template
        for name, network in (networks or {BRIDGE: None}).items():
            if name == HOST:
                yield "networks", "may not use the host's network", Allow.HOST
            elif name == NONE:
                continue
            elif network is None or network.labels.get(STACK_LABEL) != self._copy.id:
                yield "networks", f"may not join the network {name}, which is not its own", Allow.EXTERNAL_NETWORKS
            elif not network.internal:
                yield "networks", f"may not join the network {name}, which is not internal", Allow.OUTBOUND

        for mount in mounts_of(template):
            if self.reaches_host(mount):
                yield "mounts", f"may not mount {_storage_of(mount)}, which can have sockets or devices", Allow.HOST
            elif self.is_shared_storage(mount):
                yield "mounts", f"may not use {_storage_of(mount)}, which cannot be copied", Allow.SHARED_STORAGE
            elif _has_backups(spec, mount):
                yield "mounts", f"may not have backups of the volume {mount.source}", Allow.BACKUPS

        for container in containers_of(template):
            yield from ((field, f"may not have {what}", Allow.HOST) for field, what in _host_access(container))
        if template.log_driver.name not in _LOCAL_LOG_DRIVERS:
            yield "log_driver", f"may not send its output to {template.log_driver.name}", Allow.OUTBOUND
        if spec.schedule is not None and not spec.schedule.suspended:
            yield "schedule", "may not run jobs on a schedule", Allow.SCHEDULES

    def reaches_host(self, mount: Mount) -> bool:
        path = _host_path(mount)
        return bool(path) and (path.endswith(".sock") or any(_overlap(path, each) for each in _SOCKET_DIRECTORIES))

    def is_shared_storage(self, mount: Mount) -> bool:
        """A folder that the source writes counts even if it is read-only: a database may have its socket there."""
        is_storage = mount.type is MountType.BIND or (mount.type is MountType.VOLUME and not is_copyable(mount))
        if not is_storage or is_temporary(mount):
            return False
        path = _host_path(mount)
        is_writable = not mount.read_only or mount.read_only_non_recursive
        return is_writable or (bool(path) and any(_overlap(path, each) for each in self._written_folders))

    @cached_property
    def foreign_hosts(self) -> set[str]:
        routed = self._snapshot.found_by(Service, "routed", YES)
        return {route.host for s in routed if s.stack != self._copy.id for route in s.spec.endpoint_spec.routes}

    @cached_property
    def _written_folders(self) -> set[str]:
        services = self._snapshot.services_of_stack(self._copy.source)
        return {path for service in services for path in host_data_paths(service.spec.task_template)}


class _Isolator:
    """Rewrites the specs of one deploy, and collects the networks that they need."""

    def __init__(self, snapshot: Snapshot, copy: StackCopy, networks: Sequence[NetworkSpec]) -> None:
        self._snapshot = snapshot
        self._copy = copy
        self._rules = _Rules(snapshot, copy)
        self.notes: list[str] = []
        self.networks = {spec.name: self._closed(spec) for spec in networks if self._is_own_network(spec.name)}

    def isolated(self, spec: ServiceSpec) -> ServiceSpec:
        allowed = self._copy.allowed
        spec = self._without_foreign_routes(self._on_own_networks(spec))
        spec = map_mounts(spec, lambda mount: self._own_mount(spec, mount))

        if Allow.BACKUPS not in allowed:
            spec = replace(spec, labels={**spec.labels, backup_labels.DEFAULT_LABEL: backup_labels.OFF})
        if Allow.OUTBOUND not in allowed and spec.task_template.log_driver.name not in _LOCAL_LOG_DRIVERS:
            spec = replace(spec, task_template=replace(spec.task_template, log_driver=LogDriver()))
        if Allow.SCHEDULES not in allowed and spec.schedule is not None and not spec.schedule.suspended:
            self._note(f"the schedule of {spec.name} is suspended", Allow.SCHEDULES)
            spec = replace(spec, schedule=replace(spec.schedule, suspended=True))
        return spec

    def _note(self, text: str, allow: Allow | None = None) -> None:
        self.notes.append(f"in the copy, {text}" + (f" (--allow {allow} changes that)" if allow else ""))

    def _closed(self, network: NetworkSpec) -> NetworkSpec:
        return network if Allow.OUTBOUND in self._copy.allowed else replace(network, internal=True)

    def _is_own_network(self, name: str) -> bool:
        stored = self._snapshot.named(Network, name)
        if stored is not None:
            return stored.spec.labels.get(STACK_LABEL) == self._copy.id
        return name.startswith(f"{self._copy.id}_")

    def _on_own_networks(self, spec: ServiceSpec) -> ServiceSpec:
        """A network of the copy stands in for each other one, so that its services still reach each other."""
        references: dict[str, NetworkReference] = {}
        for reference in without_proxy_network(spec).task_template.networks or (NetworkReference(BRIDGE, BRIDGE),):
            name = reference.network_name or reference.network_id
            if name in (HOST, NONE) or self._is_own_network(name):
                references[name] = reference
                continue

            stand_in = f"{self._copy.id}_{name}" if name == BRIDGE else f"{self._copy.id}_external-{name}"
            self.networks.setdefault(stand_in, self._closed(NetworkSpec(stand_in)))
            references.setdefault(stand_in, replace(reference, network_id="", network_name=stand_in))
            if name != BRIDGE and Allow.EXTERNAL_NETWORKS in self._copy.allowed:
                # With its aliases, the copy would get a share of the connections to the source's services.
                references[name] = NetworkReference(reference.network_id, reference.network_name)
            elif name != BRIDGE:
                self._note(f"nothing on the network {name} can be reached", Allow.EXTERNAL_NETWORKS)
        return replace(spec, task_template=replace(spec.task_template, networks=tuple(references.values())))

    def _without_foreign_routes(self, spec: ServiceSpec) -> ServiceSpec:
        routes = spec.endpoint_spec.routes
        foreign = [route for route in routes if route.host in self._rules.foreign_hosts]
        for route in foreign:
            self._note(f"{spec.name} has no route for {route.host or '*'}, which another stack has")
        own = tuple(route for route in routes if route not in foreign)
        return replace(spec, endpoint_spec=replace(spec.endpoint_spec, routes=own))

    def _own_mount(self, spec: ServiceSpec, mount: Mount) -> Mount:
        stack = self._copy.id
        if is_copyable(mount):
            is_own = is_own_volume(self._snapshot, stack, spec, mount)
            return self._as_local_volume(mount, mount.source if is_own else own_volume_name(self._copy, mount.source))

        may_be_empty = Allow.EMPTY_STORAGE in self._copy.allowed and not self._rules.reaches_host(mount)
        if may_be_empty and self._rules.is_shared_storage(mount):
            name = stand_in_volume_name(stack, _storage_of(mount))
            self._note(f"{_storage_of(mount)} is replaced by the empty volume {name}")
            stand_in = Mount(MountType.VOLUME, name, mount.target, mount.read_only, single_node=True)
            return self._as_local_volume(stand_in, name)
        return mount

    def _as_local_volume(self, mount: Mount, name: str) -> Mount:
        labels = {**(mount.volume.labels if mount.volume else {}), STACK_LABEL: self._copy.id}
        if Allow.BACKUPS not in self._copy.allowed:
            prefixes = (backup_labels.TARGET_LABEL, backup_labels.DEFAULT_LABEL)
            labels = {key: value for key, value in labels.items() if not key.startswith(prefixes)}
        single_node = mount.single_node or is_cluster_mount(mount)
        return replace(mount, source=name, volume=VolumeSpec(labels=labels), single_node=single_node)


def _host_path(mount: Mount) -> str:
    options = mount.volume.options if mount.volume else {}
    path = mount.source if mount.type is MountType.BIND else options.get("device", "") * is_bind_volume(options)
    return "/" + posixpath.normpath(path).lstrip("/") if path else ""


def _overlap(path: str, other: str) -> bool:
    first, second = posixpath.join(path, ""), posixpath.join(other, "")
    return first.startswith(second) or second.startswith(first)


def _storage_of(mount: Mount) -> str:
    if path := _host_path(mount):
        return f"the host path {path}"
    return f"the shared volume {mount.source or mount.target}"


def _has_backups(spec: ServiceSpec, mount: Mount) -> bool:
    if not is_named_volume(mount):
        return False
    volume = mount.volume or VolumeSpec()
    target = volume.labels.get(backup_labels.TARGET_LABEL) or volume.options.get("backup", "")
    return target not in ("", backup_labels.OFF) or backup_labels.gets_default_backups(spec, mount)


def _host_access(container: ContainerSpec) -> Iterator[tuple[str, str]]:
    """Yield the field and a description of each setting with which a container can leave its isolation."""
    confinement = container.confinement or Confinement()
    if confinement.privileged or any(hook.privileged for hook in container.post_start):
        yield "confinement.privileged", "a privileged container"
    if confinement.devices or confinement.device_rules:
        yield "confinement.devices", "the host's devices"
    for kind, mode in (("pid", confinement.pid_namespace), ("ipc", confinement.ipc_namespace)):
        if mode == OF_THE_NODE or mode.startswith(OF_CONTAINER):
            yield f"confinement.{kind}_namespace", f"a shared {kind.upper()} namespace"
    for name in container.capability_add:
        if name.upper().removeprefix("CAP_") not in _HARMLESS_CAPABILITIES:
            yield "capability_add", f"the capability {name}"
