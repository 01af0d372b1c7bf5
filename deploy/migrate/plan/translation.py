"""Translate a Docker service, Compose project or container into a group of its own (pure). planning.py merges them."""

import posixpath
import re
from collections.abc import Iterator, Mapping, Sequence
from fnmatch import fnmatchcase
from ipaddress import ip_network
from typing import Any, Final

from msgspec.structs import replace

from pyswarm.cli.compose.containers.label_placeholders import expand_label_placeholders
from pyswarm.cli.compose.document import FilePosition, Table
from pyswarm.cli.compose.file_warnings import Warnings
from pyswarm.cli.compose.reader import Section
from pyswarm.common.docker_api.cluster.recording_object import RecordingObject
from pyswarm.common.docker_api.json_object import JsonObject
from pyswarm.common.rules.host_data import host_data_paths
from pyswarm.common.rules.host_folders import DOCKER_ROOT, DOCKER_SOCKETS
from pyswarm.common.specs.cluster_volumes import is_cluster_mount
from pyswarm.common.specs.constraint import parse_constraint, preference_warnings
from pyswarm.common.template.placeholders import expand_placeholders, fields_used
from pyswarm.common.validation.network import validate_network
from pyswarm.common.validation.specs import validate_service_spec
from pyswarm.common.values.image_reference import parse_reference
from pyswarm.deploy.migrate.plan.compose_containers import compose_label, is_stopped, project_containers
from pyswarm.deploy.migrate.plan.compose_specs import translate_project
from pyswarm.deploy.migrate.plan.container_specs import bridge_as_overlay, written_files_note
from pyswarm.deploy.migrate.plan.periodic import without_early_run
from pyswarm.deploy.migrate.plan.records import (
    ANONYMOUS_VOLUME,
    DockerService,
    Group,
    Host,
    Image,
    Inventory,
    Project,
    Stack,
    Volume,
)
from pyswarm.deploy.migrate.plan.standalone_specs import translate_container
from pyswarm.engine.docker_json.network_requests import new_network
from pyswarm.engine.docker_json.read_service import read_service, spread_descriptors
from pyswarm.proto.errors import FailedPrecondition, SwarmError
from pyswarm.proto.model.networks import BRIDGE, BUILT_IN, OVERLAY, NetworkSpec
from pyswarm.proto.model.objects import STACK_LABEL
from pyswarm.proto.model.spec import ContainerSpec, Mount, PortConfig, ServiceSpec, VolumeSpec
from pyswarm.proto.model.states import MountType

_PYSWARM_SOCKET: Final = "/run/pyswarm/docker.sock"
_VXLAN_OPTION: Final = "com.docker.network.driver.overlay.vxlanid_list"


class Translation:
    """Collects what one service or project needs, and what will differ. Use an instance once."""

    def __init__(self, inventory: Inventory, hostnames: Mapping[str, str]) -> None:
        """`hostnames` has pyswarm's name for each machine, and for each node of the swarm by its id."""
        self._inventory, self._hostnames = inventory, hostnames
        self._hosts = {host.docker_node_id: host for host in inventory.hosts if host.docker_node_id}
        self._networks: list[NetworkSpec] = []
        self._volumes: list[Volume] = []
        self._images: list[Image] = []
        self._notes: list[str] = []

    def service(self, service: DockerService) -> Group:
        group = Group(
            members=(service.stack or service.name,), docker_services=(service,), is_stopped=service.is_stopped
        )
        if service.is_job:
            self._notes.append("stays in Docker, because creating it would run it again; `finish` saves and deletes it")
            blockers = (f"{service.name} is a job that is running. Wait until it has completed.",)
            return self._result(
                replace(group, blockers=blockers if service.tasks and not service.has_ended else ()), service.name
            )
        try:
            self._check_machines(service)
            spec = self._with_data(self._with_image(self._spec(service), service), service)
            spec, note = without_early_run(spec, service, self._inventory.swarm.services)
            self._notes += filter(None, [note])
            validate_service_spec(spec)
        except SwarmError as error:
            return replace(group, blockers=(_blocker(service.name, error),))
        return self._result(replace(group, stacks=(Stack(name=service.stack, services=(spec,)),)), service.name)

    def project(self, project: Project, host: Host) -> Group:
        translated = translate_project(project, host, self._hostnames[host.name])
        self._volumes += translated.volumes
        self._networks += translated.networks
        specs, blockers = [], list(translated.blockers)
        for spec in translated.services:
            try:
                for reference in spec.task_template.networks:
                    if all(network.name != reference.network_name for network in self._networks):
                        self._network(reference.network_name)
            except SwarmError as error:
                blockers.append(_blocker(spec.name, error))
            spec = self._with_socket(spec)
            image_id = translated.image_ids[spec.name]
            image = host.images.get(image_id, JsonObject({}))
            # containerd's image store also reports digests for an image that Compose has built.
            digests = () if compose_label(image, "project") else image.texts("RepoDigests")
            specs.append(self._with_provided_image(spec, [host], image_id, digests))
        group = Group(
            members=(project.name,),
            projects=(project,),
            stacks=(Stack(name=project.name, services=tuple(specs)),),
            differences=tuple(translated.differences),
            blockers=tuple(blockers),
            is_stopped=is_stopped(project),
        )
        return self._result(group, project.name)

    def container(self, project: Project, host: Host) -> Group:
        (container,) = project_containers(project)
        group = Group(members=(project.name,), projects=(project,), is_stopped=container.is_marked)
        subject = f"container {project.name} on {host.name}"
        try:
            standalone, volumes = translate_container(project, host)
            local = {*BUILT_IN, *(network.name for network in standalone.local_networks)}
            for name in sorted(container.endpoints.keys() - local):
                if bridges := [n for n in host.networks if (n.text("Name"), n.text("Scope")) == (name, "local")]:
                    self._networks.append(bridge_as_overlay(bridges[0], host))
                elif self._network(name) not in (network.name for network in self._networks):
                    raise FailedPrecondition(f"its network {name} no longer exists", remedy="Disconnect it from that.")
        except SwarmError as error:
            if container.ran:
                return replace(group, blockers=(_blocker(subject, error),))
            return replace(group, differences=(f"{subject} is not running, and stays in Docker: {error.message}",))
        self._volumes += volumes
        self._notes += written_files_note(project, container)
        if container.ran and container.policy == "no":
            self._notes.append("has no restart policy: it is stopped and started once. If it is a script, let it end")
        spec = self._container_with_socket(standalone.spec.container_spec)
        if spec != standalone.spec.container_spec and spec.hostname == container.id[:12]:
            spec = replace(spec, hostname="")  # clients of the socket look up their own container by the hostname
        standalone = replace(standalone, spec=replace(standalone.spec, container_spec=spec))
        return self._result(replace(group, containers=(standalone,)), subject)

    def _result(self, group: Group, subject: str) -> Group:
        containers = [spec.task_template.container_spec for spec in group.services]
        return replace(
            group,
            networks=tuple(self._networks),
            volumes=tuple(self._volumes),
            images=tuple(self._images),
            secrets=tuple(secret.secret_name for container in containers for secret in container.secrets),
            configs=tuple(config.config_name for container in containers for config in container.configs),
            differences=(*group.differences, *(f"{subject} {note}" for note in self._notes)),
        )

    def _check_machines(self, service: DockerService) -> None:
        """Without tasks that show where a service's data is, any node may have it."""
        mounts = service.container_spec.each("Mounts")
        has_volumes = any(mount.text("Type") == "volume" and mount.text("Source") for mount in mounts)
        node_ids = {task.docker_node_id for task in service.tasks}
        if has_volumes and (not node_ids or "Global" in service.spec.inner("Mode")):
            node_ids |= {node.text("ID") for node in self._inventory.swarm.nodes}
        if names := sorted(self._hostnames.get(id, id) for id in node_ids - self._hosts.keys()):
            raise FailedPrecondition(f"its tasks or data may be on {', '.join(names)}", remedy="Name each with -m.")

    def _spec(self, service: DockerService) -> ServiceSpec:
        """Return the spec with names in the place of Docker's ids."""
        body = RecordingObject(service.spec.sent)
        spec = read_service(body)
        if unread := sorted(set(_unread_fields(body.sent, body.recorded))):
            self._notes.append(f"loses settings that pyswarm does not have: {', '.join(unread)}")
        template = body.inner("TaskTemplate")
        self._notes += (
            f"has a {text}" for text in preference_warnings(spread_descriptors(template.inner("Placement")))
        )
        position = FilePosition(spec.name, 1, 1)
        section = Section(Table({}, {}, position), "its template")
        task = expand_label_placeholders(spec.task_template, spec.labels, section, Warnings())
        container = task.container_spec
        # By default, Docker allows setuid programs and pyswarm does not.
        is_restricted = template.inner("ContainerSpec").inner("Privileges").flag("NoNewPrivileges") or any(
            "name=no-new-privileges" in host.info.texts("SecurityOptions") for host in self._hosts.values()
        )
        variables = {text.partition("=")[0]: text for text in container.env}
        if unset := [name for name, text in variables.items() if text == name]:
            self._notes.append(f"gets its image's value, if any, for the variables that it unsets: {', '.join(unset)}")
        container = replace(
            container,
            env=tuple(text for text in variables.values() if "=" in text),
            secrets=tuple(replace(secret, secret_id="") for secret in container.secrets),
            configs=tuple(replace(config, config_id="") for config in container.configs),
            new_privileges=not is_restricted,
        )
        networks = [replace(use, network_name=self._network(use.network_name)) for use in task.networks]
        constraints = tuple(map(self._constraint, task.placement.constraints))
        task = replace(
            task,
            container_spec=container,
            networks=tuple(use for use in networks if len(networks) > 1 or use.network_name != BRIDGE),
            placement=replace(task.placement, constraints=constraints, platforms=()),
            force_update=0,
        )
        endpoint = replace(spec.endpoint_spec, ports=tuple(_ports(spec.endpoint_spec.ports, service.published_ports)))
        return self._with_socket(replace(spec, task_template=task, endpoint_spec=endpoint))

    def _constraint(self, text: str) -> str:
        """Replace Docker's id or name of a node. pyswarm's node ids are unknown until the cluster is formed."""
        constraint = parse_constraint(text)
        for node in self._inventory.swarm.nodes:
            value = {"node.id": node.text("ID"), "node.hostname": node.inner("Description").text("Hostname")}
            if value.get(constraint.key, "").lower() == constraint.value.lower():
                renamed = replace(constraint, key="node.hostname", value=self._hostnames[node.text("ID")])
                if renamed != constraint:
                    self._notes.append(f"gets the constraint {renamed} instead of {constraint}")
                return str(renamed)
        return str(constraint)

    def _network(self, target: str) -> str:
        """Add a network of the swarm, given by id or name, and return its name."""
        networks = (n for n in self._inventory.swarm.networks if target in (n.text("Id"), n.text("Name")))
        if (network := next(networks, None)) is None or network.text("Name") in BUILT_IN:
            return target if network is None else network.text("Name")
        name, driver = network.text("Name"), network.text("Driver")
        if driver not in (OVERLAY, BRIDGE) or network.inner("ConfigFrom").text("Network"):
            raise FailedPrecondition(
                f"its network {name} has the driver {driver} or a configuration for each node",
                remedy="pyswarm supports neither: use an overlay network with published ports, or the host network.",
            )
        spec = new_network(network).spec
        spec = replace(
            spec,
            options={key: value for key, value in spec.options.items() if key != _VXLAN_OPTION},
            # Docker has routes to the subnets of its bridges.
            subnets=tuple(s for s in spec.subnets if driver == OVERLAY and not self._is_from_pool(s.subnet)),
        )
        validate_network(spec)
        self._networks.append(spec)
        return name

    def _is_from_pool(self, subnet: str) -> bool:
        """Whether the subnet looks automatically allocated. Docker's API does not distinguish requested ones."""
        cluster = max((host.info.inner("Swarm").inner("Cluster") for host in self._hosts.values()), key=bool)
        network, pools = ip_network(subnet, strict=False), cluster.texts("DefaultAddrPool") or ("10.0.0.0/8",)
        is_inside = any(network.network_address in ip_network(pool, strict=False) for pool in pools)
        return is_inside and network.prefixlen == (cluster.integer("SubnetSize") or 24)

    def _with_socket(self, spec: ServiceSpec) -> ServiceSpec:
        return with_container(spec, mounts=self._container_with_socket(spec.task_template.container_spec).mounts)

    def _container_with_socket(self, container: ContainerSpec) -> ContainerSpec:
        roots = {DOCKER_ROOT, *(host.info.text("DockerRootDir") for host in self._inventory.hosts)} - {""}
        mounts = []
        for mount in container.mounts:
            source = posixpath.normpath(mount.source) if mount.type is MountType.BIND else ""
            if source in DOCKER_SOCKETS:
                self._notes.append(f"gets {_PYSWARM_SOCKET} for {source}: it sees pyswarm's services, not Docker's")
                mount = replace(mount, source=_PYSWARM_SOCKET, create_source=False)
            elif source in ("/run", "/var/run") or any(f"{source}/".startswith(f"{root}/") for root in roots):
                self._notes.append(f"mounts {source}, which has Docker's files: after `finish`, they no longer change")
            mounts.append(mount)
        return replace(container, mounts=tuple(mounts))

    def _with_image(self, spec: ServiceSpec, service: DockerService) -> ServiceSpec:
        sources = [(self._hosts[task.docker_node_id], task.image_id) for task in service.tasks if task.image_id]
        if len({host.info.text("Architecture") for host, _ in sources}) != 1:
            reason = "its tasks run on several architectures" if sources else "it has no container to copy it from"
            self._notes.append(f"needs a registry for its image: {reason}")
            return spec
        if len({image_id for _, image_id in sources}) > 1:
            self._notes.append(f"runs different images in Docker; all tasks get the one on {sources[0][0].name}")
        image_id = sources[0][1]
        digests = next(task.repo_digests for task in service.tasks if task.image_id == image_id)
        return self._with_provided_image(spec, [host for host, id in sources if id == image_id], image_id, digests)

    def _with_provided_image(
        self, spec: ServiceSpec, hosts: Sequence[Host], image_id: str, repo_digests: Sequence[str]
    ) -> ServiceSpec:
        """An image from a registry keeps its name, so that updaters such as Shepherd still find newer ones.

        A copy gets a tag of its own. Under the original tag, it would hide the registry's newer images.
        """
        name, _, digest = spec.task_template.container_spec.image.partition("@")
        repository, _, tag = name.rpartition(":") if ":" in name.rpartition("/")[2] else (name, "", "latest")
        copy = f"{repository}:{tag[:100]}-{image_id.removeprefix('sha256:')[:12]}"
        known = (text for text in repo_digests if parse_reference(text).name == parse_reference(name).name)
        digest = digest or next(known, "").partition("@")[2]
        pulled = f"{name}@{digest}" if digest else ""
        self._images += (
            Image(machine=host.name, docker_id=image_id, reference=copy, registry_reference=pulled) for host in hosts
        )
        return with_container(spec, image=pulled or copy)

    def _with_data(self, spec: ServiceSpec, service: DockerService) -> ServiceSpec:
        """Borrow the service's volumes, and keep its tasks on the nodes that have their data."""
        hosts = [self._hosts[node_id] for node_id in dict.fromkeys(task.docker_node_id for task in service.tasks)]
        # New tasks are numbered from 1. Scaling down leaves gaps, and a global task's slot is Docker's id of its node.
        keeps_slots = not spec.mode.is_per_node and all(task.slot <= (spec.replicas_max or 0) for task in service.tasks)
        mounts = [
            self._volume_mount(mount, spec.name, hosts, keeps_slots=keeps_slots)
            for mount in self._named_mounts(spec, service)
        ]
        spec = with_container(spec, mounts=tuple(mounts))
        task, names = spec.task_template, {host.name for host in hosts} or {volume.machine for volume in self._volumes}
        if self._volumes and len(names) > 1:
            self._notes.append(f"has volumes with separate data on {', '.join(sorted(names))}")
        writable = with_container(spec, mounts=tuple(replace(mount, read_only=False) for mount in mounts))
        if spec.mode.is_per_node or not names or not (self._volumes or host_data_paths(writable.task_template)):
            return spec
        allowed = {self._hostnames[name] for name in names}
        others = sorted(
            {*self._hostnames.values(), *(n.description.hostname for n in self._inventory.target.nodes)} - allowed
        )
        pins = [f"node.hostname=={min(allowed)}"] if len(allowed) == 1 else [f"node.hostname!={n}" for n in others]
        if pins := [pin for pin in pins if pin not in task.placement.constraints]:
            self._notes.append(f"stays with its data: it gets the constraint {', '.join(pins)}")
        placement = replace(task.placement, constraints=(*task.placement.constraints, *pins))
        return replace(spec, task_template=replace(task, placement=placement))

    def _named_mounts(self, spec: ServiceSpec, service: DockerService) -> list[Mount]:
        """Return the mounts, with Docker's names for the anonymous volumes of a single task."""
        mounts = {posixpath.normpath(mount.target): mount for mount in spec.task_template.container_spec.mounts}
        anonymous = {target: name for task in service.tasks for target, name in task.anonymous_volumes.items()}
        for target, name in sorted(anonymous.items()):
            if len(service.tasks) == 1 and spec.replicas_max in (1, None):
                mounts[target] = replace(mounts.get(target, Mount(MountType.VOLUME, target=target)), source=name)
            else:
                self._notes.append(f"loses the content of its anonymous volumes at {target}, as in any update")
        return list(mounts.values())

    def _volume_mount(self, mount: Mount, service_name: str, hosts: Sequence[Host], *, keeps_slots: bool) -> Mount:
        """`hosts` run the service's tasks. As in Docker, an existing volume's options override the mount's."""
        if is_cluster_mount(mount):
            raise FailedPrecondition(
                f"{mount.source} is a CSI volume", remedy="Copy its data into a local volume first."
            )
        if mount.type is not MountType.VOLUME:
            return mount
        copies = [(host, volume) for host in self._hosts.values() for volume in _sources(mount, service_name, host)]
        in_use = [volume for host, volume in copies if host in hosts] or [volume for _, volume in copies]
        requested = mount.volume or VolumeSpec()
        kinds = {_kind(v.text("Driver"), v.text_map("Options")) for v in in_use} or {
            _kind(requested.driver, requested.options)
        }
        driver, options = min(kinds)
        if len(kinds) > 1 or ":" in driver:
            problem = (
                "has different options on different nodes" if len(kinds) > 1 else f"needs Docker's plugin {driver}"
            )
            raise FailedPrecondition(
                f"its volume {mount.source} {problem}", remedy="Copy its data into a new volume first."
            )
        if labels := sorted(requested.labels.keys() - {STACK_LABEL}):
            self._notes.append(f"loses the labels of the volume at {mount.target}: {', '.join(labels)}")
        if driver or options:
            self._notes.append(f"mounts {mount.source} again with the driver {driver or 'local'} and the same options")
            return replace(mount, volume=VolumeSpec(driver, dict(options)))
        copies = [(host, v) for host, v in copies if _kind(v.text("Driver"), v.text_map("Options")) == ("", ())]
        fields = fields_used(mount.source) - {".Service.Name", ".Node.Hostname"}
        is_found_by_slot = fields == {".Task.Slot"} and keeps_slots and len({host.name for host, _ in copies}) == 1
        if copies and fields and not is_found_by_slot:
            raise FailedPrecondition(
                f"its new tasks might not find their data, because the volume {mount.source} is named by a template",
                remedy="In Docker, give each task a service of its own that mounts its volume by the actual name.",
            )
        name = mount.source
        if ANONYMOUS_VOLUME.fullmatch(name):
            name = service_name + re.sub(r"[^\w.-]", "_", posixpath.normpath(mount.target), flags=re.ASCII)
            if any(volume.text("Name") == name for host in self._hosts.values() for volume in host.volumes):
                name += f"_{mount.source[:8]}"
            self._notes.append(f"keeps its anonymous volume at {mount.target} as the volume {name}")
        self._volumes += (
            Volume(machine=h.name, name=v.text("Name") if fields_used(name) else name, docker=v) for h, v in copies
        )
        return replace(mount, source=name, volume=None)


def _blocker(name: str, error: SwarmError) -> str:
    message = " ".join(error.message.removeprefix(f"service {name}: ").split())
    return f"{name} cannot move: {message}. {error.remedy}".strip()


def _ports(ports: Sequence[PortConfig], published: Sequence[JsonObject]) -> Iterator[PortConfig]:
    """Keep the numbers that Docker chose, because clients use them."""
    chosen = {p.integer("PublishedPort"): (p.integer("TargetPort"), p.text("Protocol")) for p in published}
    taken = {0, *(port.published_port for port in ports)}
    for port in ports:
        numbers = (n for n, target in chosen.items() if target == (port.target_port, port.protocol) and n not in taken)
        taken.add(number := port.published_port or next(numbers, 0))
        yield replace(port, published_port=number)


def _sources(mount: Mount, service_name: str, host: Host) -> list[JsonObject]:
    """Return the machine's volumes that some task of the service may mount."""
    values = {".Service.Name": service_name, ".Node.Hostname": host.info.text("Name")}
    slots = (host.docker_node_id, *("[0-9]" * digits for digits in range(1, 6)))
    sources = {expand_placeholders(mount.source, values | {".Task.Slot": slot}) for slot in slots}
    globs = [re.sub(r"\{\{.*?\}\}", "*", source) for source in sources]
    return [volume for volume in host.volumes if any(fnmatchcase(volume.text("Name"), glob) for glob in globs)]


def _kind(driver: str, options: Mapping[str, str]) -> tuple[str, tuple[tuple[str, str], ...]]:
    return "" if driver == "local" else driver, tuple(sorted(options.items()))


def with_container(spec: ServiceSpec, **fields: Any) -> ServiceSpec:
    task = spec.task_template
    return replace(spec, task_template=replace(task, container_spec=replace(task.container_spec, **fields)))


def _unread_fields(sent: object, recorded: object, path: str = "") -> Iterator[str]:
    """Yield the paths of the fields that have a value in Docker's JSON and that the parser did not read."""
    if isinstance(sent, dict):
        for name, value in sent.items():
            read = recorded.get(name) if isinstance(recorded, dict) else None
            yield from _unread_fields(value, read, f"{path}.{name}".lstrip("."))
    elif isinstance(sent, list) and isinstance(recorded, list):
        for item, read in zip(sent, recorded, strict=True):
            yield from _unread_fields(item, read, path)
    elif sent and recorded is None:
        yield path
