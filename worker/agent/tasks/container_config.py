"""Build the runtime's container configuration from a task (pure)."""

from collections.abc import Mapping, Sequence

from msgspec.structs import replace

from pyswarm.common.specs.gpu_reservations import with_gpus_named
from pyswarm.common.template.placeholders import render_placeholders
from pyswarm.common.values.container_name import CONTAINER_LABEL
from pyswarm.common.values.resolv_conf import EMBEDDED_DNS_ADDRESS
from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.model.networks import HOST
from pyswarm.proto.model.objects import NodeDescription
from pyswarm.proto.model.resources import GenericResource
from pyswarm.proto.model.spec import HOST_GATEWAY, ContainerSpec, Mount, container_names, switches_of
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import types_pb2
from pyswarm.worker.agent.tasks.journal import AcceptedTask
from pyswarm.worker.agent.tasks.members import TaskMember, members_of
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
    hostname = spec.hostname or (node.hostname if joined.namespace == HOST else task.id[:12])
    confinement = spec.confinement and with_gpus_named(spec.confinement, member.generic)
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
    return pb.ContainerConfig(
        image=spec.image,
        entrypoint=spec.command,
        args=spec.args,
        env=(*spec.env, *_resource_variables(member.generic)),
        dir=spec.dir,
        user=spec.user,
        hostname=hostname,
        labels=labels,
        # The agent enforces `exclusive`, and the scheduler `single_node`; an older runtime would refuse the fields.
        mounts=[
            to_message(replace(mount, exclusive=False, single_node=False), types_pb2.Mount)
            for mount in (*spec.mounts, *files)
        ],
        capability_add=spec.capability_add,
        capability_drop=spec.capability_drop,
        read_only=spec.read_only,
        init=spec.init,
        limits=to_message(member.limits, types_pb2.Resources),
        network_namespace=joined.namespace,
        stop_signal=spec.stop_signal,
        stop_grace_period_seconds=spec.stop_grace_period_seconds,
        # The node's DNS server forwards unknown names to the service's own DNS servers.
        dns_servers=(EMBEDDED_DNS_ADDRESS,) if joined.has_embedded_dns else spec.dns_servers,
        dns_search=spec.dns_search,
        dns_options=spec.dns_options,
        machines_resolver=joined.gateway,
        extra_hosts=_extra_hosts(spec, hostname, joined),
        sysctls=spec.sysctls,
        ulimits=[to_message(limit, types_pb2.Ulimit) for limit in spec.ulimits],
        tty=spec.tty,
        open_stdin=spec.open_stdin,
        groups=spec.groups,
        oom_score_adj=spec.oom_score_adj,
        new_privileges=spec.new_privileges,
        domainname=spec.domainname,
        confinement=None if confinement is None else to_message(confinement, types_pb2.Confinement),
        tuning=None if spec.tuning is None else to_message(spec.tuning, types_pb2.Tuning),
        log_driver=to_message(accepted.spec.log_driver, types_pb2.LogDriver),
        isolation=spec.isolation,
        credential_spec=spec.credential_spec,
        # A sidecar is restarted in place, but never after a reboot, like its task.
        restartable=member.is_sidecar,
        volatile=member.is_sidecar,
        **switches_of(spec),
    )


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
    return replace(
        spec,
        env=tuple(render_placeholders(variable, values) for variable in spec.env),
        hostname=render_placeholders(spec.hostname, values),
        mounts=tuple(_expand_mount(mount, values) for mount in spec.mounts),
    )


def _expand_mount(mount: Mount, values: Mapping[str, str]) -> Mount:
    volume = mount.volume
    if volume is not None:
        options, labels = (
            {name: render_placeholders(text, values) for name, text in texts.items()}
            for texts in (volume.options, volume.labels)
        )
        volume = replace(volume, options=options, labels=labels)
    return replace(
        mount,
        source=render_placeholders(mount.source, values),
        target=render_placeholders(mount.target, values),
        subpath=mount.subpath and render_placeholders(mount.subpath, values),
        volume=volume,
    )
