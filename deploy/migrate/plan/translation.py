"""Translate a Docker service, Compose project or container into a group of its own (pure). planning.py merges them."""

import posixpath
from collections.abc import Collection, Iterator, Mapping, Sequence
from ipaddress import ip_network
from typing import Any, Final

from msgspec.structs import replace

from pyswarm.cli.compose.containers.label_placeholders import expand_label_placeholders
from pyswarm.cli.compose.document import FilePosition, Table
from pyswarm.cli.compose.file_warnings import Warnings
from pyswarm.cli.compose.reader import Section
from pyswarm.common.docker_api.cluster.recording_object import RecordingObject
from pyswarm.common.docker_api.json_object import JsonObject
from pyswarm.common.rules.storage.host_data import host_data_paths
from pyswarm.common.rules.storage.host_folders import DOCKER_ROOT, DOCKER_SOCKETS
from pyswarm.common.specs.constraint import parse_constraint, preference_warnings
from pyswarm.common.specs.storage.single_node_labels import SINGLE_NODE_LABEL
from pyswarm.common.specs.storage.volume_options import is_node_local_volume
from pyswarm.common.validation.network import validate_network
from pyswarm.common.validation.specs import service_problems, validate_service_spec
from pyswarm.common.values.image_reference import parse_reference
from pyswarm.common.values.object_name import is_object_name
from pyswarm.deploy.migrate.plan.compose_containers import compose_label, is_stopped, project_containers
from pyswarm.deploy.migrate.plan.compose_specs import translate_project
from pyswarm.deploy.migrate.plan.container_specs import bridge_as_overlay, written_files_note
from pyswarm.deploy.migrate.plan.periodic import without_early_run
from pyswarm.deploy.migrate.plan.records import (
    DockerService,
    Group,
    Host,
    Image,
    Inventory,
    Project,
    Stack,
    Volume,
)
from pyswarm.deploy.migrate.plan.service_volumes import ServiceVolumes
from pyswarm.deploy.migrate.plan.standalone_specs import translate_container
from pyswarm.engine.docker_json.network_requests import new_network
from pyswarm.engine.docker_json.read_service import read_service, spread_descriptors
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, SwarmError
from pyswarm.proto.model.networks import BRIDGE, BUILT_IN, OVERLAY, NetworkSpec
from pyswarm.proto.model.spec import ContainerSpec, PortConfig, ServiceSpec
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
            if service.tasks and not service.has_ended:
                blocker = f"{service.name} is a job that is running. Wait until it has completed."
                group = replace(group, blockers=(blocker,))
            return self._result(group, service.name)

        try:
            self._check_machines(service)
            spec = self._spec(service)
            spec = self._with_image(spec, service)
            spec = self._with_data(spec, service)
            spec, note = without_early_run(spec, service, self._inventory.swarm.services)
            if note:
                self._notes.append(note)
            _validate(spec)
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
                self._add_shared_network(name, host)
        except SwarmError as error:
            if container.ran:
                return replace(group, blockers=(_blocker(subject, error),))
            return replace(group, differences=(f"{subject} is not running, and stays in Docker: {error.message}",))

        self._volumes += volumes
        self._notes += written_files_note(project, container)
        if container.ran and container.policy == "no":
            self._notes.append("has no restart policy: it is stopped and started once. If it is a script, let it end")

        spec = self._container_with_socket(standalone.spec.container_spec)
        mounts_socket = spec != standalone.spec.container_spec
        has_default_hostname = spec.hostname == container.id[:12]
        if mounts_socket and has_default_hostname:
            spec = replace(spec, hostname="")  # clients of the socket look up their own container by the hostname
        standalone = replace(standalone, spec=replace(standalone.spec, container_spec=spec))
        return self._result(replace(group, containers=(standalone,)), subject)

    def _add_shared_network(self, name: str, host: Host) -> None:
        """Add a standalone container's network that is not local to its node in pyswarm."""
        bridges = [n for n in host.networks if n.text("Name") == name and n.text("Scope") == "local"]
        if bridges:
            self._networks.append(bridge_as_overlay(bridges[0], host))
            return

        swarm_name = self._network(name)
        if all(network.name != swarm_name for network in self._networks):
            raise FailedPrecondition(f"its network {name} no longer exists", remedy="Disconnect it from that.")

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
        for warning in preference_warnings(spread_descriptors(template.inner("Placement"))):
            self._notes.append(f"has a {warning}")

        position = FilePosition(spec.name, 1, 1)
        section = Section(Table({}, {}, position), "its template")
        task = expand_label_placeholders(spec.task_template, spec.labels, section, Warnings())

        container = self._container_spec(task.container_spec, template.inner("ContainerSpec"))
        networks = tuple(replace(use, network_name=self._network(use.network_name)) for use in task.networks)
        has_only_default_bridge = [use.network_name for use in networks] == [BRIDGE]
        constraints = tuple(map(self._constraint, task.placement.constraints))
        task = replace(
            task,
            container_spec=container,
            networks=() if has_only_default_bridge else networks,
            placement=replace(task.placement, constraints=constraints, platforms=()),
            force_update=0,
        )

        endpoint = replace(spec.endpoint_spec, ports=tuple(_ports(spec.endpoint_spec.ports, service.published_ports)))
        return self._with_socket(replace(spec, task_template=task, endpoint_spec=endpoint))

    def _container_spec(self, container: ContainerSpec, docker_spec: JsonObject) -> ContainerSpec:
        # By default, Docker allows setuid programs and pyswarm does not.
        is_restricted = docker_spec.inner("Privileges").flag("NoNewPrivileges") or any(
            "name=no-new-privileges" in host.info.texts("SecurityOptions") for host in self._hosts.values()
        )

        # A variable's last entry counts, and one without "=" unsets it.
        variables = {text.partition("=")[0]: text for text in container.env}
        if unset := [name for name, text in variables.items() if text == name]:
            self._notes.append(f"gets its image's value, if any, for the variables that it unsets: {', '.join(unset)}")

        return replace(
            container,
            env=tuple(text for text in variables.values() if "=" in text),
            secrets=tuple(replace(secret, secret_id="") for secret in container.secrets),
            configs=tuple(replace(config, config_id="") for config in container.configs),
            new_privileges=not is_restricted,
        )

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
        network = next(networks, None)
        if network is None:
            return target
        name = network.text("Name")
        if name in BUILT_IN:
            return name

        driver = network.text("Driver")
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
        has_tag = ":" in name.rpartition("/")[2]  # an earlier colon precedes a registry's port
        repository, _, tag = name.rpartition(":") if has_tag else (name, "", "latest")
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
        volumes = ServiceVolumes(spec, service, self._hosts)
        spec = with_container(spec, mounts=volumes.translate_mounts())
        self._volumes += volumes.borrowed
        self._notes += volumes.notes

        # The data is where the tasks are. Without tasks, it is wherever the volumes exist.
        task_machines = {host.name for host in volumes.task_hosts}
        machines = task_machines or {volume.machine for volume in volumes.borrowed}
        if volumes.borrowed and len(machines) > 1:
            self._notes.append(f"has volumes with separate data on {', '.join(sorted(machines))}")

        # In Docker each node has a copy. On one machine, that is the only copy.
        has_local_volumes = any(map(is_node_local_volume, spec.task_template.container_spec.mounts))
        if has_local_volumes and len(machines) != 1 and service.stack and not spec.mode.is_per_node:
            spec = replace(spec, labels={SINGLE_NODE_LABEL: "false", **spec.labels})

        if spec.mode.is_per_node or not machines:
            return spec
        has_local_data = bool(volumes.borrowed) or _mounts_host_data(spec)
        return self._pinned_to(spec, machines) if has_local_data else spec

    def _pinned_to(self, spec: ServiceSpec, machines: Collection[str]) -> ServiceSpec:
        """Return the spec with constraints that keep its tasks on `machines`."""
        allowed = {self._hostnames[machine] for machine in machines}
        if len(allowed) == 1:
            pins = [f"node.hostname=={hostname}" for hostname in allowed]
        else:
            # Constraints have no "or", so several nodes are chosen by excluding all others.
            known = {*self._hostnames.values(), *(node.description.hostname for node in self._inventory.target.nodes)}
            pins = [f"node.hostname!={hostname}" for hostname in sorted(known - allowed)]

        task = spec.task_template
        new_pins = [pin for pin in pins if pin not in task.placement.constraints]
        if new_pins:
            self._notes.append(f"stays with its data: it gets the constraint {', '.join(new_pins)}")
        placement = replace(task.placement, constraints=(*task.placement.constraints, *new_pins))
        return replace(spec, task_template=replace(task, placement=placement))


def _mounts_host_data(spec: ServiceSpec) -> bool:
    """Whether it mounts a host path that may hold data. Unlike in `host_data_paths`, a read-only mount counts."""
    mounts = tuple(replace(mount, read_only=False) for mount in spec.task_template.container_spec.mounts)
    return bool(host_data_paths(with_container(spec, mounts=mounts).task_template))


def _validate(spec: ServiceSpec) -> None:
    """Raises InvalidArgument. A blocker names its service, so a single problem does not repeat the name."""
    problems = list(dict.fromkeys(service_problems(spec)))
    if len(problems) == 1 and is_object_name(spec.name):
        raise InvalidArgument(problems[0].message, remedy=problems[0].remedy)
    validate_service_spec(spec)


def _blocker(name: str, error: SwarmError) -> str:
    message = " ".join(error.message.split())
    return f"{name} cannot move: {message}. {error.remedy}".strip()


def _ports(ports: Sequence[PortConfig], published: Sequence[JsonObject]) -> Iterator[PortConfig]:
    """Keep the numbers that Docker chose, because clients use them."""
    chosen = {p.integer("PublishedPort"): (p.integer("TargetPort"), p.text("Protocol")) for p in published}
    taken = {0, *(port.published_port for port in ports)}
    for port in ports:
        numbers = (n for n, target in chosen.items() if target == (port.target_port, port.protocol) and n not in taken)
        number = port.published_port or next(numbers, 0)
        taken.add(number)
        yield replace(port, published_port=number)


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
