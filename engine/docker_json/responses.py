"""Docker API responses for services, tasks and nodes, where they differ from the output of `pyswarm inspect`."""

from collections.abc import Mapping
from typing import Final

from pyswarm.common.docker_api.cluster.meta_json import Json
from pyswarm.common.docker_api.cluster.node_json import node_json
from pyswarm.common.docker_api.cluster.service_json import published_json, service_json
from pyswarm.common.docker_api.cluster.task_json import task_json
from pyswarm.common.docker_api.drivers import DRIVERS
from pyswarm.common.docker_api.shown_ids import shown_id
from pyswarm.common.printable import escape_line
from pyswarm.common.values.ports import with_host_ports
from pyswarm.engine.docker_json.docker_form import docker_spec, docker_template, spec_for_client, without
from pyswarm.proto.model.networks import PROXY_NETWORK_ID
from pyswarm.proto.model.objects import Network, Node, Revision, Service, Task
from pyswarm.proto.model.reasons import ReasonCode, known_reason
from pyswarm.proto.model.states import NodeState, PublishMode, TaskState, UpdateState

_NOT_IN_TEMPLATES: Final = ("RestartPolicy", "ContainerSpec.StopGracePeriod")
_NOT_PUBLIC: Final = ("UpdateConfig", "RollbackConfig", *(f"TaskTemplate.{path}" for path in _NOT_IN_TEMPLATES))
"""Workers do not receive these fields, and must not show defaults in their place."""


def service_response(
    service: Service,
    networks: Mapping[str, Network],
    *,
    replicas: int | None = None,
    insert_defaults: bool = False,
    has_all_fields: bool = True,
) -> Json:
    """Return a service's JSON. `replicas` is the current count, which autoscaling may have changed."""
    spec = spec_for_client(service.spec, service.as_sent, insert_defaults=insert_defaults)
    if not has_all_fields:
        without(spec, _NOT_PUBLIC)
    previous_spec = None if service.previous_spec is None else docker_spec(service.previous_spec)

    specs = spec, spec if service.is_update_repeated else previous_spec
    result = service_json(service, networks, replicas=replicas, specs=specs)
    if not result["Endpoint"]["Ports"]:
        del result["Endpoint"]["Ports"]
    # Service discovery, as in Prometheus and Traefik, must not find addresses that only the proxy can reach.
    if addresses := [vip for vip in result["Endpoint"].pop("VirtualIPs", ()) if vip["NetworkID"] != PROXY_NETWORK_ID]:
        result["Endpoint"]["VirtualIPs"] = addresses
    status = service.update_status
    has_no_cause = not status.message or known_reason(status.reason).code == ReasonCode.UPDATE_PHASE
    if status.state is UpdateState.ROLLBACK_STARTED and has_no_cause:
        # Docker's CLI prints its `rollback` line only if its first poll finds a message. Automatic rollbacks already
        # have one.
        result["UpdateStatus"]["Message"] = "manually requested rollback"
    _escape_messages(result.get("UpdateStatus", {}))
    if _has_stale_update_status(service):
        del result["UpdateStatus"]
    elif "UpdateStatus" in result and not service.update_status.started_at:
        del result["UpdateStatus"]["StartedAt"]
    return result


def _has_stale_update_status(service: Service) -> bool:
    """Docker clears a finished update's status at the next change. While it is set, clients do not wait for tasks."""
    previous, spec = service.spec if service.is_update_repeated else service.previous_spec, service.spec
    has_ended = service.update_status.state in (UpdateState.COMPLETED, UpdateState.ROLLBACK_COMPLETED)
    if not has_ended or previous is None:
        return False
    return (previous.task_template, previous.endpoint_spec) == (spec.task_template, spec.endpoint_spec)


class TaskResponses:
    """Builds the task responses of one list. The part shared by the tasks of a revision is built once."""

    def __init__(
        self,
        services: Mapping[str, Service],
        revisions: Mapping[str, Revision],
        networks: Mapping[str, Network],
        *,
        has_all_fields: bool = True,
    ) -> None:
        self._services = services
        self._revisions = revisions
        self._networks = networks
        self._specs = {
            id: without(docker_template(revision.task_template), () if has_all_fields else _NOT_IN_TEMPLATES)
            for id, revision in revisions.items()
        }

    def origin_of(self, task: Task) -> tuple[Service | None, Revision | None]:
        return self._services.get(task.service_id), self._revisions.get(task.revision_id)

    def of(self, task: Task) -> Json:
        service, revision = self.origin_of(task)
        result = task_json(task, revision, self._networks, spec=self._specs.get(task.revision_id, {}))
        attachments = result.pop("NetworksAttachments", ())
        if reachable := [entry for entry in attachments if entry["Network"]["ID"] != PROXY_NETWORK_ID]:
            result["NetworksAttachments"] = reachable
        status = result["Status"]
        _escape_messages(status)
        if status.get("ContainerStatus", {}).get("ContainerID"):
            status["ContainerStatus"]["ContainerID"] = shown_id(status["ContainerStatus"]["ContainerID"])
        if task.is_live and task.state is TaskState.RUNNING and task.status.is_shut:
            # Proxies send requests to every task that Docker calls running.
            status |= {"State": "starting", "Message": "running, but not ready for connections"}
        ports = revision.ports if revision is not None and task.state is TaskState.RUNNING else ()
        ports = with_host_ports(ports, task.status.host_ports)
        host_ports = published_json([port for port in ports if port.publish_mode is PublishMode.HOST])
        status["PortStatus"] = {"Ports": host_ports} if host_ports else {}
        if task.job_iteration or (service is not None and service.spec.mode.is_job):
            result["JobIteration"] = {"Index": task.job_iteration}
        if service is not None and service.spec.mode.replicated_job is not None and task.slot:
            # Docker numbers a job's slots from 0, and its CLI waits for a task in each slot.
            result["Slot"] = task.slot - 1
        # `docker service ps` reads the image of every task.
        return {"Labels": {}, "Spec": {"ContainerSpec": {}}, **result}


def node_response(node: Node, tls_info: Json) -> Json:
    result = without(node_json(node), ("Role", "Spec.DrainTimeout"))
    result["Description"]["TLSInfo"] = tls_info
    _escape_messages(result["Status"])
    # A node without a data path has fewer drivers.
    if node.description.data_path is not None:
        plugins = [{"Type": kind, "Name": name} for kind, names in DRIVERS.items() for name in names]
        result["Description"]["Engine"]["Plugins"] = plugins
    # Docker's clients wait for the tasks of every node that is not down.
    if node.status.state is NodeState.DISCONNECTED:
        result["Status"]["State"] = "down"
    return result


def _escape_messages(status: Json) -> None:
    """Docker's CLI prints these fields as they are, and they may quote a container, a registry or a node."""
    for key in ("Err", "Message"):
        if status.get(key):
            status[key] = escape_line(status[key])
