"""Shapes for user requests: services, stacks, secrets and configs, ports, removed nodes."""

from functools import partial
from typing import Any

from lib.managers.features import FEATURES, apply_stack, released_stack, rollback_stack
from lib.shapes.parts import NOW, Work, nodes, nodes_for, replicas, shape, snapshot_of
from lib.specs.builders import a_node, a_port, a_revision, a_service, a_service_spec, a_task, counting_ids
from msgspec.structs import replace

from pyswarm.common.docker_api.cluster.recording_object import RecordingObject
from pyswarm.common.specs.content_policy import ContentPolicy
from pyswarm.engine.docker_json.docker_form import as_sent_of, docker_spec
from pyswarm.engine.docker_json.merge_update import merge_service_update
from pyswarm.manager.api.access.checks import authorize, check_may_compare, check_request, permitted
from pyswarm.manager.api.access.images import owner_of
from pyswarm.manager.api.access.managed_objects import check_callers_changes
from pyswarm.manager.api.access.quotas import check_quotas, requires_user_namespace
from pyswarm.manager.api.access.relay import check_permitted
from pyswarm.manager.api.access.rights import rights_of
from pyswarm.manager.api.access.scope import check_new_stack, check_scope
from pyswarm.manager.api.access.view import view_of
from pyswarm.manager.api.explain.explanation import Explanation, explained_tasks
from pyswarm.manager.core.dispatcher.volume_jobs import images_after_move
from pyswarm.manager.core.health.counts import service_counts
from pyswarm.manager.core.operations.dead_nodes import remove_if_dead
from pyswarm.manager.core.operations.nodes import keep_only_manager, remove_node, sync_manager_addresses
from pyswarm.manager.core.operations.payload_removal import remove_payload
from pyswarm.manager.core.operations.secret_rotation import prune_payloads, rotate_payload
from pyswarm.manager.core.operations.secrets import create_payload
from pyswarm.manager.core.operations.services import (
    create_service,
    pause_or_resume_update,
    remove_service,
    update_service,
)
from pyswarm.manager.core.operations.stack_payloads import apply_payloads
from pyswarm.manager.core.operations.stacks import remove_stack
from pyswarm.manager.core.orchestrator.moves.drain import request_drain, tasks_left_on
from pyswarm.manager.core.orchestrator.reaper import reap
from pyswarm.manager.core.orchestrator.reinstatement import reinstate_tasks
from pyswarm.manager.core.ownership.volume_owners import record_owners
from pyswarm.manager.core.tasks.node_reboots import is_held_for_reboot, may_lift_drain, reboot_request
from pyswarm.manager.core.tasks.revisions import has_dependencies
from pyswarm.manager.features.usage.disk_quotas import disk_quota_alerts, plan_disk_quotas
from pyswarm.manager.store.changes import Create
from pyswarm.manager.store.formats import FORMAT
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.model.networks import NetworkSpec, Subnet
from pyswarm.proto.model.objects import (
    STACK_LABEL,
    VERSION_LABEL,
    VERSION_OF_LABEL,
    Cluster,
    ClusterImage,
    ManagerStatus,
    Network,
    Secret,
    Service,
    Task,
    UpdateStatus,
)
from pyswarm.proto.model.reasons import ReasonCode
from pyswarm.proto.model.releases import Stack
from pyswarm.proto.model.spec import (
    ConfigSpec,
    ContainerSpec,
    Mount,
    SecretReference,
    SecretSpec,
    ServiceSpec,
    TaskSpec,
)
from pyswarm.proto.model.states import MountType, NodeState, PublishMode, Role, TaskState, UpdateState
from pyswarm.proto.model.users import Quota, User, UserRole, UserSpec
from pyswarm.proto.v1 import relay_pb2
from pyswarm.proto.v1.node_storage_pb2 import NodeStorageAnswer


def services(count: int, *, stack: str = "", **of_service: Any) -> list[Service]:
    labels = {STACK_LABEL: stack} if stack else {}
    return [a_service(f"s{n:06}", labels=labels, **of_service) for n in range(count)]


def specs(count: int, **of_spec: Any) -> tuple[ServiceSpec, ...]:
    return tuple(a_service_spec(f"s{n:06}", labels={STACK_LABEL: "shop"}, **of_spec) for n in range(count))


def secrets(count: int, **of_spec: Any) -> list[Secret]:
    return [Secret(f"k{n:06}", version=1, spec=SecretSpec(f"k{n:06}", **of_spec)) for n in range(count)]


def using(*names: str) -> ContainerSpec:
    return ContainerSpec(secrets=tuple(SecretReference(secret_id=name, secret_name=name) for name in names))


def with_new_ids(decide: Any, *arguments: Any, **more: Any) -> Work:
    ids = counting_ids("new")
    return partial(decide, *arguments, new_id=lambda: next(ids), **more)


# -- services


@shape(create_service, "beside many that publish ports")
def _(size: int) -> Work:
    snapshot = snapshot_of(a_service(f"s{n:06}", ports=(a_port(n + 1),)) for n in range(size))
    return with_new_ids(create_service, snapshot, a_service_spec("new", ports=(a_port(60_000),)), hooks=FEATURES)


@shape(create_service, "with hundreds of ports beside as many services")
def _(size: int) -> Work:
    snapshot = snapshot_of(a_service(f"s{n:06}", ports=(a_port(n + 1),)) for n in range(size))
    ports = tuple(a_port(20_000 + n, n + 1) for n in range(size))
    return with_new_ids(create_service, snapshot, a_service_spec("new", ports=ports), hooks=FEATURES)


@shape(create_service, "with hundreds of ports that are to be chosen")
def _(size: int) -> Work:
    ports = tuple(a_port(0, n + 1, mode=PublishMode.INGRESS) for n in range(min(size, 2_700)))
    return with_new_ids(create_service, snapshot_of([]), a_service_spec("new", ports=ports), hooks=FEATURES)


@shape(create_service, "with hundreds of secrets and mounts")
def _(size: int) -> Work:
    kept = secrets(size)
    container = using(*(secret.id for secret in kept))
    mounts = tuple(Mount(MountType.VOLUME, f"v{n}", f"/data/{n}") for n in range(size))
    spec = a_service_spec("new", container=replace(container, mounts=mounts))
    return with_new_ids(create_service, snapshot_of(kept), spec, hooks=FEATURES)


@shape(create_service, "with hundreds of files that are replaced in place")
def _(size: int) -> Work:
    kept = secrets(size)
    references = using(*(secret.id for secret in kept)).secrets
    files = tuple(
        replace(r, file=replace(r.file, name=f"/run/{n}/key", in_place=True)) for n, r in enumerate(references)
    )
    return with_new_ids(
        create_service, snapshot_of(kept), a_service_spec("new", container=ContainerSpec(secrets=files)), hooks=FEATURES
    )


@shape(update_service, "beside many that publish ports")
def _(size: int) -> Work:
    many = [a_service(f"s{n:06}", ports=(a_port(n + 1),)) for n in range(size)]
    spec = a_service_spec("s000000", image="registry.lab:5000/web:2", ports=(a_port(1),))
    return partial(update_service, snapshot_of(many, map(a_revision, many)), "s000000", 0, spec, hooks=FEATURES)


@shape(pause_or_resume_update, "of a service with many tasks")
def _(size: int) -> Work:
    service = replace(a_service(replicas=size), update_status=UpdateStatus(UpdateState.UPDATING, NOW))
    snapshot = snapshot_of([service], replicas(service, size, nodes_for(size)))
    return partial(pause_or_resume_update, snapshot, service.id, 0, resume=False, now=NOW)


@shape(remove_service, "with many tasks")
def _(size: int) -> Work:
    service = a_service(replicas=size)
    return partial(remove_service, snapshot_of([service], replicas(service, size)), service.id)


@shape(service_counts, "of each of many services, in every mode")
def _(size: int) -> Work:
    places = nodes(30)
    many = [a_service(f"s{n:06}", is_global=n % 2 == 0) for n in range(size // 30)]
    snapshot = snapshot_of(places, many, (task for service in many for task in replicas(service, 30, places)))
    return lambda: [service_counts(snapshot, service) for service in many]


@shape(reap, "a removed service with many tasks")
def _(size: int) -> Work:
    service, places = a_service(replicas=size), nodes_for(size)
    return partial(
        reap, snapshot_of([a_revision(service)], places, replicas(service, size, places)), service.id, now=NOW
    )


@shape(reap, "one slot with a long history")
def _(size: int) -> Work:
    service, places = a_service(), nodes(1)
    dead = replicas(service, size, places, state=TaskState.FAILED, desired=TaskState.SHUTDOWN)
    snapshot = snapshot_of([service, a_revision(service)], places, (replace(t, slot=1, attempt=t.slot) for t in dead))
    return partial(reap, snapshot, service.id, now=NOW)


@shape(reap, "a service with many revisions")
def _(size: int) -> Work:
    service, places = a_service(spec_version=size), nodes_for(size)
    snapshot = snapshot_of(
        [service],
        (a_revision(service, spec_version=n + 1) for n in range(size)),
        places,
        (replace(t, spec_version=t.slot) for t in replicas(service, size // 2, places)),
    )
    return partial(reap, snapshot, service.id, now=NOW)


@shape(reap, "tasks on nodes that are gone for good")
def _(size: int) -> Work:
    service, places = a_service(replicas=size), nodes_for(size, state=NodeState.DOWN)
    return partial(
        reap, snapshot_of([service, a_revision(service)], places, replicas(service, size, places)), service.id, now=NOW
    )


# -- stacks


@shape(apply_stack, "new, with many services")
def _(size: int) -> Work:
    return with_new_ids(apply_stack, snapshot_of([]), "shop", specs(size), prune=True, hooks=FEATURES)


@shape(apply_stack, "new, each service with a port")
def _(size: int) -> Work:
    stack_specs = [
        replace(spec, endpoint_spec=a_service_spec(ports=(a_port(n + 1),)).endpoint_spec)
        for n, spec in enumerate(specs(size))
    ]
    return with_new_ids(apply_stack, snapshot_of([]), "shop", stack_specs, prune=True, hooks=FEATURES)


@shape(apply_stack, "again, each service with another image")
def _(size: int) -> Work:
    many = services(size, stack="shop")
    snapshot = snapshot_of(many, map(a_revision, many), released_stack("shop", specs(size)))
    return with_new_ids(
        apply_stack, snapshot, "shop", specs(size, image="registry.lab:5000/web:2"), prune=True, hooks=FEATURES
    )


@shape(apply_stack, "with many secrets and configs")
def _(size: int) -> Work:
    payloads = [SecretSpec(f"k{n}") if n % 2 else ConfigSpec(f"k{n}") for n in range(size)]
    return with_new_ids(apply_stack, snapshot_of([]), "shop", specs(1), payloads=payloads, prune=True, hooks=FEATURES)


@shape(rollback_stack, "with many services")
def _(size: int) -> Work:
    many = services(size, stack="shop")
    stack = released_stack("shop", specs(size // 2, image="web:0"), specs(size))
    return with_new_ids(rollback_stack, snapshot_of(many, map(a_revision, many), stack), "shop", hooks=FEATURES)


@shape(remove_stack, "with many services, secrets and configs")
def _(size: int) -> Work:
    kept = secrets(size, labels={STACK_LABEL: "shop"})
    many = services(size, stack="shop")
    return partial(remove_stack, snapshot_of(many, kept, released_stack("shop", specs(size))), "shop")


# -- secrets and configs


@shape(create_payload, "beside many")
def _(size: int) -> Work:
    return with_new_ids(create_payload, snapshot_of(secrets(size)), SecretSpec("new"))


@shape(apply_payloads, "of which many are there")
def _(size: int) -> Work:
    payloads = [SecretSpec(f"k{n:06}", {"a": "b"}) for n in range(size)]
    return with_new_ids(apply_payloads, snapshot_of(secrets(size)), payloads)


@shape(apply_stack, "that rotates many secrets")
def _(size: int) -> Work:
    stored = secrets(size)
    payloads = [replace(secret.spec, data=b"new") for secret in stored]
    policy = ContentPolicy(rotated_secrets=frozenset(spec.name for spec in payloads))
    return with_new_ids(
        apply_stack, snapshot_of(stored), "shop", (), payloads=payloads, policy=policy, prune=False, hooks=FEATURES
    )


@shape(remove_payload, "beside many services")
def _(size: int) -> Work:
    (secret,) = secrets(1)
    return partial(remove_payload, snapshot_of([secret], services(size, container=using("other"))), secret)


@shape(has_dependencies, "many secrets")
def _(size: int) -> Work:
    stored = secrets(size)
    return partial(has_dependencies, snapshot_of(stored), TaskSpec(using(*(secret.id for secret in stored))))


@shape(images_after_move, "a paused update of many replicas")
def _(size: int) -> Work:
    service = Service("db", spec_version=2, working_version=1, update_status=UpdateStatus(UpdateState.PAUSED))
    tasks = [Task(f"task{slot}", service_id=service.id, slot=slot, spec_version=1) for slot in range(1, size + 1)]
    return partial(images_after_move, Snapshot.of(service, *tasks), service)


def a_family(size: int) -> list[Secret]:
    """Return a secret with many versions."""
    return [
        replace(
            secret,
            spec=replace(secret.spec, labels={VERSION_OF_LABEL: "key", VERSION_LABEL: str(n + 1)}, data=b"%d" % n),
        )
        for n, secret in enumerate(secrets(size))
    ]


@shape(rotate_payload, "used by many services")
def _(size: int) -> Work:
    (secret,) = secrets(1)
    many = services(size, container=using(secret.id))
    return with_new_ids(
        rotate_payload, snapshot_of([secret], many, map(a_revision, many)), secret, b"new", hooks=FEATURES
    )


@shape(rotate_payload, "with many versions")
def _(size: int) -> Work:
    family = a_family(size)
    many = [a_service(f"s{n:06}", container=using(secret.id)) for n, secret in enumerate(family)]
    return with_new_ids(
        rotate_payload, snapshot_of(family, many, map(a_revision, many)), family[0], b"new", hooks=FEATURES
    )


@shape(prune_payloads, "many versions")
def _(size: int) -> Work:
    return partial(prune_payloads, snapshot_of(a_family(size)), "secret", everything=False)


@shape(prune_payloads, "many revisions of a service with many tasks")
def _(size: int) -> Work:
    kept, places = secrets(size), nodes_for(size)
    service = a_service(spec_version=size + 1)
    revisions = [a_revision(a_service(container=using(secret.id)), spec_version=n + 1) for n, secret in enumerate(kept)]
    tasks = [replace(t, spec_version=t.slot) for t in replicas(service, size, places)]
    return partial(prune_payloads, snapshot_of([service], kept, revisions, places, tasks), "secret", everything=True)


# -- nodes


def a_node_with_tasks(size: int, **of_node: Any) -> Snapshot:
    service, places = a_service(replicas=size), nodes(1, **of_node)
    return snapshot_of([service, a_revision(service)], places, replicas(service, size, places))


@shape(remove_node, "with many tasks")
def _(size: int) -> Work:
    return partial(remove_node, a_node_with_tasks(size, state=NodeState.DOWN), "n000000", force=False, now=NOW)


@shape(request_drain, "with many tasks")
def _(size: int) -> Work:
    return partial(request_drain, a_node_with_tasks(size), "n000000", seconds=60.0, now=NOW)


@shape(tasks_left_on, "with many tasks")
def _(size: int) -> Work:
    return partial(tasks_left_on, a_node_with_tasks(size), "n000000")


@shape(reinstate_tasks, "with many evicted tasks")
def _(size: int) -> Work:
    service, node, reason = a_service(replicas=size), a_node("n1"), ReasonCode.NODE_DOWN.of(node="n1", index=1)
    node = replace(node, description=replace(node.description, instance_id="boot"))
    down = replace(node, status=replace(node.status, state=NodeState.DOWN))
    task = replace(a_task(service=service, node=node, desired=TaskState.SHUTDOWN), stop_reason=reason)
    tasks = [replace(task, id=f"t{slot}", slot=slot) for slot in range(1, size + 1)]
    return partial(reinstate_tasks, Snapshot.of(down, service, a_revision(service), *tasks, version=1), node)


@shape(remove_if_dead, "with many tasks")
def _(size: int) -> Work:
    snapshot = a_node_with_tasks(size, state=NodeState.DOWN)
    assert snapshot.cluster is not None
    cluster = replace(snapshot.cluster, spec=replace(snapshot.cluster.spec, remove_down_nodes_after_seconds=10.0))
    snapshot = Snapshot.of(
        cluster, *snapshot.nodes(), *snapshot.services(), *snapshot.tasks_of_node("n000000"), version=1
    )
    return partial(remove_if_dead, snapshot, "n000000", voters=(), leader_since=0.0, now=NOW + 60)


@shape(keep_only_manager, "of many nodes")
def _(size: int) -> Work:
    managers = [a_node(f"m{n}", role=Role.MANAGER) for n in range(7)]
    return partial(keep_only_manager, snapshot_of(managers, nodes(size)), "m1", ManagerStatus("r1"), now=NOW)


@shape(sync_manager_addresses, "of managers beside many workers")
def _(size: int) -> Work:
    managers = [a_node(f"m{n}", role=Role.MANAGER) for n in range(7)]
    return partial(sync_manager_addresses, snapshot_of(managers, nodes(size)), {"raft-m1": "10.0.0.9:2377"})


@shape(merge_service_update, "a service with many mounts, secrets and variables, sent back in another order")
def _(size: int) -> Work:
    container = ContainerSpec(
        env=tuple(f"V{n}=x" for n in range(size)),
        mounts=tuple(Mount(source=f"/{n}", target=f"/{n}") for n in range(size)),
        secrets=tuple(SecretReference(f"k{n}", f"k{n}") for n in range(size)),
    )
    spec = a_service_spec(container=container)
    body = docker_spec(spec)
    for name in ("Env", "Mounts", "Secrets"):
        body["TaskTemplate"]["ContainerSpec"][name].reverse()
    return lambda: as_sent_of(body, merge_service_update(spec, RecordingObject(body), version=(1, 41)))


# -- users' rights

SCOPED = UserSpec("alice", UserRole.OPERATOR, ("shop",))
SCOPED_RIGHTS = rights_of(User("alice", spec=SCOPED))
OPERATOR_RIGHTS = rights_of(User("olga", spec=UserSpec("olga", UserRole.OPERATOR)))
IN_SHOP = {STACK_LABEL: "shop"}


def shop_spec(number: int) -> ServiceSpec:
    mounts = (Mount(MountType.VOLUME, f"shop_v{number}", "/data"), Mount(MountType.VOLUME, "shop_shared", "/shared"))
    container = ContainerSpec(args=(f"program-{number}",), mounts=mounts)
    return a_service_spec(f"shop_s{number}", labels=IN_SHOP, container=container)


@shape(authorize, "a deploy of many services with volumes beside as many")
def _(size: int) -> Work:
    count = size // 10  # each service takes thousands of steps
    snapshot = snapshot_of(a_service(f"s{n}", spec=shop_spec(count + n)) for n in range(count))
    requested = [shop_spec(n) for n in range(count)]
    plan, _ = with_new_ids(apply_stack, snapshot, "shop", requested, prune=False, hooks=FEATURES)()
    return lambda: (check_request(SCOPED_RIGHTS, snapshot, requested), authorize(SCOPED_RIGHTS, snapshot, plan.changes))


@shape(authorize, "a new image beside many services")
def _(size: int) -> Work:
    snapshot, name = snapshot_of(a_service(f"s{n}", spec=shop_spec(n)) for n in range(size)), "shop_web:latest"

    def store() -> None:
        image = ClusterImage(name, name=name, stack=owner_of(SCOPED_RIGHTS, snapshot, name, ""))
        authorize(SCOPED_RIGHTS, snapshot, (Create(image),))

    return store


@shape(record_owners, "of many services that share a volume and have one each")
def _(size: int) -> Work:
    many = [a_service(f"s{n}", spec=shop_spec(n)) for n in range(size)]
    return partial(record_owners, snapshot_of(many, map(a_revision, many)), many)


@shape(authorize, "the removal of a stack with one service that has many secrets")
def _(size: int) -> Work:
    kept = secrets(size, labels=IN_SHOP)
    service = a_service("shop_web", labels=IN_SHOP, container=using(*(secret.id for secret in kept)))
    snapshot = snapshot_of(kept, [service])
    return partial(authorize, SCOPED_RIGHTS, snapshot, remove_stack(snapshot, "shop")[0].changes)


@shape(authorize, "a network with a subnet beside many nodes")
def _(size: int) -> Work:
    snapshot, spec = snapshot_of(nodes(size)), NetworkSpec("net", subnets=(Subnet("172.28.0.0/16"),))
    return partial(authorize, OPERATOR_RIGHTS, snapshot, (Create(Network("net", spec=spec)),))


@shape(check_may_compare, "many versions of one secret")
def _(size: int) -> Work:
    versions = secrets(size, labels={**IN_SHOP, VERSION_OF_LABEL: "shop_key"})
    return partial(check_may_compare, SCOPED_RIGHTS, snapshot_of(versions), versions, stack="")


@shape(permitted, "the pruning of many versions of one secret")
def _(size: int) -> Work:
    snapshot = snapshot_of(secrets(size, labels={**IN_SHOP, VERSION_OF_LABEL: "shop_key"}))
    return partial(permitted, SCOPED_RIGHTS, snapshot, prune_payloads(snapshot, "secret", everything=True)[0].changes)


@shape(view_of, "half of many services")
def _(size: int) -> Work:
    stored = [a_service(f"s{n}", labels={STACK_LABEL: ("shop", "blog")[n % 2]}) for n in range(size)]
    tasks = [task for service in stored for task in replicas(service, 1)]
    return partial(view_of, snapshot_of(stored, map(a_revision, stored), tasks), SCOPED_RIGHTS)


@shape(check_quotas, "for many services in a scope that has many")
def _(size: int) -> Work:
    users = [User(f"u{n}", spec=UserSpec(f"u{n}", stacks=(f"s{n}x*",), quota=Quota(10**6))) for n in range(size)]
    services = [a_service(f"s{n}", labels={STACK_LABEL: "s0x"}) for n in range(2 * size)]
    snapshot, changes = snapshot_of(users, services[:size]), [Create(service) for service in services[size:]]
    return lambda: (check_quotas(snapshot, changes), requires_user_namespace(snapshot, ["s0x"]))


@shape(plan_disk_quotas, "for many scopes over their quota")
def _(size: int) -> Work:
    specs = [UserSpec(f"u{n}", stacks=(f"s{n:05}",), quota=Quota(disk_bytes=1)) for n in range(size)]
    services = [a_service(f"s{n:05}_web", labels={STACK_LABEL: f"s{n:05}"}) for n in range(size)]
    users = [User(spec.name, spec=spec, measured_disk_bytes=2) for spec in specs]
    snapshot = snapshot_of([Cluster("c", format=FORMAT)], users, services)
    answers = [NodeStorageAnswer(service_bytes={service.spec.name: 9}) for service in services]
    return lambda: (plan_disk_quotas(snapshot, answers), list(disk_quota_alerts(snapshot, 0)))


@shape(check_scope, "beside many users and stacks")
def _(size: int) -> Work:
    users = [User(f"u{n}", spec=UserSpec(f"u{n}", UserRole.VIEWER, (f"stack{n}",))) for n in range(size)]
    snapshot = snapshot_of(users, (Stack(f"stack{n}") for n in range(size)))
    return lambda: (check_scope(snapshot, SCOPED), check_new_stack(snapshot, "shop"))


@shape(check_callers_changes, "a deploy of many services")
def _(size: int) -> Work:
    return partial(check_callers_changes, snapshot_of([]), [Create(service) for service in services(size)])


@shape(check_permitted, "an exec in a service with many secrets")
def _(size: int) -> Work:
    kept = secrets(size, labels=IN_SHOP)
    service = a_service("shop_web", labels=IN_SHOP, container=using(*(secret.id for secret in kept)))
    (task,), request = replicas(service, 1), relay_pb2.RelayRequest()
    request.exec.args.append("sh")
    return partial(check_permitted, SCOPED_RIGHTS, snapshot_of(kept, [service]), task, request)


@shape(explained_tasks, "a service with many replicas")
def _(size: int) -> Work:
    service = a_service("web")
    snapshot = snapshot_of([service, a_revision(service)], replicas(service, size))
    return partial(explained_tasks, snapshot, Explanation("service", service.id, "web", ""))


@shape(reboot_request, "of each node")
def _(size: int) -> Work:
    snapshot = snapshot_of(many := nodes(size))
    return lambda: [(reboot_request(snapshot, node.id), is_held_for_reboot(snapshot, node)) for node in many]


@shape(may_lift_drain, "of each node")
def _(size: int) -> Work:
    snapshot = snapshot_of(many := nodes(size))
    return lambda: [may_lift_drain(snapshot, node) for node in many]
