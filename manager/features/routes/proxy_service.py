"""The proxy's service spec: its ports, its placement and its number of replicas (pure)."""

from itertools import islice
from operator import attrgetter

from pyswarm.common.rules.node_support.platforms import admits_platform
from pyswarm.common.values.human import plural
from pyswarm.manager.core.orchestrator.slots import slots_of
from pyswarm.manager.core.references.proxy_network import PROXY_NETWORK
from pyswarm.manager.core.tasks.managed_objects import PROXY_LABEL, proxy_service
from pyswarm.manager.core.tasks.network_support import NetworkRequirement, why_unsupported
from pyswarm.manager.core.tasks.node_support import missing_features
from pyswarm.manager.core.tasks.placement import is_eligible
from pyswarm.manager.core.tasks.replica_count import desired_replicas
from pyswarm.manager.core.tasks.transitions import with_desired_state
from pyswarm.manager.features.routes.haproxy.container import UPDATE_CONFIG
from pyswarm.manager.features.routes.table import proxy_ports
from pyswarm.manager.store.changes import Change, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.objects import Node, Revision, Service
from pyswarm.proto.model.routes import PROXY_NAME, STANDARD_PORTS, ProxySpec
from pyswarm.proto.model.spec import (
    ContainerSpec,
    EndpointSpec,
    MoveConfig,
    Placement,
    PortConfig,
    ReplicatedMode,
    RestartPolicy,
    ServiceMode,
    ServiceSpec,
    TaskSpec,
)
from pyswarm.proto.model.states import Availability, TaskState


def proxy_service_spec(snapshot: Snapshot, settings: ProxySpec, container: ContainerSpec) -> ServiceSpec:
    """`settings` must include the defaults. If no node can run the proxy, a pending task shows the reason."""
    current = proxy_service(snapshot)
    return ServiceSpec(
        name=PROXY_NAME,
        labels={PROXY_LABEL: "service"},
        task_template=TaskSpec(
            container_spec=container,
            restart_policy=RestartPolicy(delay_seconds=1.0),
            placement=Placement(constraints=settings.constraints),
            force_update=0 if current is None else current.spec.task_template.force_update,
            restarts=0 if current is None else current.spec.task_template.restarts,
            networks=(PROXY_NETWORK,),
        ),
        mode=ServiceMode(replicated=ReplicatedMode(replicas=max(1, proxy_node_count(snapshot, settings)))),
        update_config=UPDATE_CONFIG,
        rollback_config=UPDATE_CONFIG,
        # Rebalancing keeps the replicas apart. A limit of one per node would turn start-first updates into stop-first.
        move_config=MoveConfig(rebalances=True),
        endpoint_spec=EndpointSpec(
            ports=tuple(
                PortConfig(target_port=STANDARD_PORTS[protocol], published_port=port)
                for protocol, port in proxy_ports(settings).items()
            )
        ),
    )


def remove_surplus_replicas(snapshot: Snapshot, service: Service) -> list[Change]:
    """Scale down to the service's count, keeping the oldest running task of each node.

    When a node is lost, its replica may already run beside another. The orchestrator would choose between those two by
    slot number, and could stop the one that has the clients' connections.
    """
    tasks = snapshot.tasks_of_service(service.id)
    slots = slots_of(service, tasks)
    live = sorted((task for slot in slots.values() for task in slot.live), key=attrgetter("created_at"))
    running = [task for task in live if task.state is TaskState.RUNNING]
    oldest_by_node: dict[str, int] = {}
    for task in running:
        node = snapshot.node(task.node_id)
        if node is not None and is_eligible(node, service.spec.task_template.placement.constraints):
            oldest_by_node.setdefault(node.id, task.slot)
    best_first = list(dict.fromkeys([*oldest_by_node.values(), *(task.slot for task in running), *slots]))
    replicas = desired_replicas(snapshot, service)
    why = f"scaled down to {plural(replicas, 'replica')}"

    # The history goes too. Its newest task would bring the slot back, empty and with nothing to restart.
    surplus_slots = set(best_first[replicas:])
    return [
        Update(with_desired_state(task, TaskState.REMOVE, why))
        for task in tasks
        if task.slot in surplus_slots and task.desired_state < TaskState.REMOVE
    ]


def proxy_node_count(snapshot: Snapshot, settings: ProxySpec) -> int:
    """Count the nodes that can run the proxy, up to `settings.replicas`. A paused node counts while it has a task."""
    current = proxy_service(snapshot)
    occupied = {task.node_id for task in snapshot.tasks_of_service(current.id) if task.is_live} if current else set()
    requirement = NetworkRequirement.ENCRYPTION if settings.is_encrypted else NetworkRequirement.OVERLAY
    revision = Revision("", task_template=TaskSpec(networks=(PROXY_NETWORK,)))

    def can_run(node: Node) -> bool:
        return (
            is_eligible(node, settings.constraints)
            and (node.spec.availability is Availability.ACTIVE or node.id in occupied)
            and admits_platform(revision.task_template.placement, node.description.platform)
            and not why_unsupported(node, requirement)
            and not missing_features(node, revision, ())
        )

    return len(list(islice(filter(can_run, snapshot.nodes()), settings.replicas)))
