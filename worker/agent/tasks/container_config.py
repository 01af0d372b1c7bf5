"""Build the runtime's container configuration from a task (no I/O)."""

from collections.abc import Mapping, Sequence

from msgspec.structs import replace

from pyswarm.common.rules.tasks.restart_tracker import earlier_of
from pyswarm.common.specs.compose_labels import task_labels
from pyswarm.common.specs.devices.gpu_reservations import with_gpus_named
from pyswarm.common.specs.runtime_config import config_from_spec
from pyswarm.common.template.placeholders import render_placeholders
from pyswarm.common.template.spec_texts import map_container_texts
from pyswarm.common.values.container_name import CONTAINER_LABEL
from pyswarm.common.values.resolv_conf import EMBEDDED_DNS_ADDRESS
from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.model.networks import HOST
from pyswarm.proto.model.objects import STACK_LABEL, NodeDescription
from pyswarm.proto.model.resources import GenericResource
from pyswarm.proto.model.spec import HOST_GATEWAY, ContainerSpec, Mount, container_names
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import types_pb2
from pyswarm.worker.agent.tasks.journal import AcceptedTask
from pyswarm.worker.agent.tasks.members import TaskMember, companion_id, members_of
from pyswarm.worker.agent.tasks.template_values import task_name, template_values
from pyswarm.worker.network.port import JoinedNetwork


def container_config(
    accepted: AcceptedTask,
    *,
    node_id: str,
    node: NodeDescription,
    joined: JoinedNetwork,
    files: Sequence[Mount] = (),
    member: TaskMember | None = None,
) -> pb.ContainerConfig:
    """Return the runtime's configuration for one of a task's containers, by default the main one.

    `joined` describes the task's networks. `files` are the mounts of its secrets and configs.
    """
    task, member = accepted.task, member or members_of(accepted)[-1]
    spec = expand_spec(member.spec, template_values(accepted, node_id, node, joined.address))
    own_name = task.id[:12] if task.identity is None else task.identity.hostname
    hostname = spec.hostname or (node.hostname if joined.namespace == HOST else own_name)
    labels = {
        **spec.labels,
        "pyswarm.task": task.id,
        "pyswarm.task.name": task_name(accepted),
        "pyswarm.service": task.service_id,
        "pyswarm.service.name": accepted.service_name,
        "pyswarm.node": node_id,
        **_docker_labels(accepted, node_id),
    }
    if accepted.spec.companions:
        labels[CONTAINER_LABEL] = member.companion_name or container_names(accepted.spec)[0]
    effective = replace(
        spec,
        env=(*spec.env, *_resource_variables(member.generic)),
        hostname=hostname,
        labels=labels,
        # The agent enforces `exclusive`, and the scheduler `single_node`. The runtime needs neither.
        mounts=tuple(replace(mount, exclusive=False, single_node=False) for mount in (*spec.mounts, *files)),
        # The node's DNS server forwards unknown names to the service's own DNS servers.
        dns_servers=(EMBEDDED_DNS_ADDRESS,) if joined.has_embedded_dns else spec.dns_servers,
        extra_hosts=tuple(_extra_hosts(spec, hostname, joined)),
        confinement=spec.confinement and with_gpus_named(spec.confinement, member.generic),
    )
    one_off = accepted.spec.one_off
    is_attached = one_off is not None and one_off.is_attached and member.companion is None
    # The managers let an operator set this label only to a stack in the operator's scope.
    stack = accepted.spec.container_spec.labels.get(STACK_LABEL)
    return config_from_spec(
        effective,
        id_range=f"stack:{stack}" if stack else f"service:{task.service_id}",
        limits=to_message(member.limits, types_pb2.Resources),
        network_namespace=joined.namespace,
        machines_resolver=joined.gateway,
        log_driver=to_message(accepted.spec.log_driver, types_pb2.LogDriver),
        # A sidecar is restarted in place, but never after a reboot, like its task. Only a restartable container lets a
        # client attach before its start, and waits for a slow one.
        restartable=member.is_sidecar or is_attached,
        volatile=member.is_sidecar or is_attached,
        stdin_once=is_attached,
    )


def compose_labels(accepted: AcceptedTask, member: TaskMember) -> dict[str, str]:
    """Return the labels that Compose would give the container, if it stands for a service of a Compose file."""
    if accepted.spec.one_off is not None:
        return {}
    if member.companion is not None:
        return task_labels(member.companion.container_spec.labels, slot=accepted.task.slot, published=())
    published = (f"{port.target_port}/{port.protocol}" for port in accepted.ports)
    return task_labels(member.spec.labels, slot=accepted.task.slot, published=published)


def add_kept_files(config: pb.ContainerConfig, accepted: AcceptedTask, member: TaskMember) -> None:
    """Say what becomes of a container's files, and whose it continues with. An init container's are never kept."""
    task = accepted.task
    if member.companion is not None and not member.is_sidecar:
        return
    config.sets_files_aside = task.sets_files_aside
    if not task.keeps_files:
        return
    config.keeps_files = True
    if source_id := earlier_of(task).files_task_id:
        config.files_from = companion_id(source_id, member.companion_name) if member.is_sidecar else source_id


def _docker_labels(accepted: AcceptedTask, node_id: str) -> dict[str, str]:
    """Return the labels by which scripts, log collectors and monitoring find the containers of a service."""
    task = accepted.task
    return {
        "com.docker.swarm.node.id": node_id,
        "com.docker.swarm.service.id": task.service_id,
        "com.docker.swarm.service.name": accepted.service_name,
        "com.docker.swarm.task": "",
        "com.docker.swarm.task.id": task.id,
        "com.docker.swarm.task.name": task_name(accepted),
    }


def _extra_hosts(spec: ContainerSpec, hostname: str, joined: JoinedNetwork) -> list[str]:
    """Return the container's hosts entries. `host-gateway` is dropped if the container cannot reach its node."""
    entries = (host.partition(":") for host in spec.extra_hosts)
    hosts = [(name, joined.gateway if address == HOST_GATEWAY else address) for name, _, address in entries]
    # Clustered programs advertise to each other the address that their hostname resolves to.
    return [f"{name}:{address}" for name, address in (*hosts, (hostname, joined.address)) if address]


def _resource_variables(resources: Sequence[GenericResource]) -> tuple[str, ...]:
    """Return the task's generic resources in Docker's format: DOCKER_RESOURCE_GPU=GPU-7a1c,GPU-99e0."""
    by_kind: dict[str, list[str]] = {}
    for resource in resources:
        by_kind.setdefault(resource.kind, []).append(resource.name or str(resource.count))
    return tuple(f"DOCKER_RESOURCE_{kind.upper()}={','.join(names)}" for kind, names in sorted(by_kind.items()))


def expand_spec(spec: ContainerSpec, values: Mapping[str, str]) -> ContainerSpec:
    """Return a container's spec with its placeholders filled in. Raises InvalidArgument."""
    return map_container_texts(spec, lambda text: render_placeholders(text, values))
