"""Shapes for what nodes and users read: assignments, reports, sessions, explanations, previews, events."""

from functools import partial

from lib.shapes.parts import NOW, Work, nodes, nodes_for, replicas, shape, snapshot_of
from lib.specs.builders import a_port, a_revision, a_service, a_service_spec
from msgspec.structs import replace

from pyswarm.common.rules.storage.persistence import decide_keeps
from pyswarm.common.specs.differences import differences
from pyswarm.manager.api.explain.events import user_events
from pyswarm.manager.api.explain.explanation import explain_node, explain_service, explain_task
from pyswarm.manager.api.explain.loss_impact import has_ready_survivor
from pyswarm.manager.api.explain.node_loss import predict_loss
from pyswarm.manager.api.explain.preview import changed_specs, forecast
from pyswarm.manager.api.explain.privileges import NodePolicies
from pyswarm.manager.api.explain.service_facts import unavailable_image
from pyswarm.manager.api.explain.unsupported import unsupported_warnings
from pyswarm.manager.api.explain.volume_warnings import volume_warnings
from pyswarm.manager.core.dispatcher.assignments import assignments_of, difference
from pyswarm.manager.core.dispatcher.liveness import Liveness
from pyswarm.manager.core.dispatcher.reports import Report, fold
from pyswarm.manager.core.orchestrator.revalidate import Revalidator, by_slot, first_part, still_valid
from pyswarm.manager.store.changes import Create, Update
from pyswarm.proto.model.confinement import Allowance, Confinement
from pyswarm.proto.model.objects import ClusterImage, Secret, TaskStatus, VolumeHome
from pyswarm.proto.model.resources import Resources
from pyswarm.proto.model.spec import (
    ContainerSpec,
    FileTarget,
    Mount,
    SecretReference,
    SecretSpec,
    ServiceSpec,
    UpdateConfig,
)
from pyswarm.proto.model.states import MountType, NodeState, TaskState

# -- nodes


@shape(assignments_of, "a node with many tasks")
def _(size: int) -> Work:
    service, places = a_service(replicas=size), nodes(1)
    snapshot = snapshot_of([service, a_revision(service)], places, replicas(service, size, places))
    spec_changes = assignments_of(snapshot, places[0].id)
    return lambda: difference(spec_changes, assignments_of(snapshot, places[0].id))


@shape(assignments_of, "a node where each service has a secret of its own, just replaced in place")
def _(size: int) -> Work:
    kept = [Secret(f"k{n:06}", version=1, spec=SecretSpec(f"k{n:06}")) for n in range(2 * size)]
    earlier = [a_service(f"s{n:06}", container=_replacing(kept[n])) for n in range(size)]
    services = [a_service(f"s{n:06}", spec_version=2, container=_replacing(kept[size + n])) for n in range(size)]
    places, revisions = nodes(1), [a_revision(service) for service in earlier]
    tasks = [task for service in earlier for task in replicas(service, 1, places)]
    spec_changes = assignments_of(snapshot_of(earlier, revisions, kept, places, tasks), places[0].id)
    snapshot = snapshot_of(services, revisions, kept, places, tasks)
    return lambda: difference(spec_changes, assignments_of(snapshot, places[0].id, sent=spec_changes))


def _replacing(secret: Secret) -> ContainerSpec:
    file = FileTarget("key", in_place=True)
    return ContainerSpec(secrets=(SecretReference(secret_id=secret.id, secret_name=secret.spec.name, file=file),))


@shape(assignments_of, "a node with the data of many slots")
def _(size: int) -> Work:
    data = ContainerSpec(mounts=(Mount(MountType.VOLUME, "data-{{.Task.Slot}}", "/data"),))
    service, places = a_service(replicas=size, container=data), nodes(1)
    homes = [VolumeHome(f"web.{n}", node_id=places[0].id, volumes=("data-{{.Task.Slot}}",)) for n in range(size)]
    return partial(assignments_of, snapshot_of([service], homes, places), places[0].id)


@shape(fold, "all tasks of many nodes begin to run")
def _(size: int) -> Work:
    service, places = a_service(replicas=size), nodes_for(size)
    tasks = replicas(service, size, places, state=TaskState.STARTING)
    reports = [Report(t.node_id, t.id, TaskStatus(TaskState.RUNNING, NOW)) for t in tasks]
    return partial(fold, snapshot_of([service], places, tasks), reports, now=NOW)


@shape(Liveness, "many nodes beat, and half of them fall silent")
def _(size: int) -> Work:
    def watch() -> object:
        table = Liveness(5.0)
        table.expect([f"n{n}" for n in range(size)], now=0.0)
        for n in range(size):
            table.register(f"n{n}", "s", now=1.0)
        for second in range(5, 25, 5):
            for n in range(size):
                if n % 2 or second < 10:
                    table.beat(f"n{n}", "s", now=second + n / size)
            table.expired(now=float(second))
        return table.expired(now=size + 100.0)

    return watch


# -- decisions that were made in a thread


@shape(still_valid, "all tasks have moved on meanwhile")
def _(size: int) -> Work:
    service, places = a_service(replicas=size), nodes_for(size)
    tasks = replicas(service, size, places, state=TaskState.PREPARING)
    then = snapshot_of([service, a_revision(service)], places, tasks)
    plan = tuple(Update(replace(task, desired_state=TaskState.SHUTDOWN)) for task in tasks)
    now = then.with_changes([Update(replace(t, status=TaskStatus(TaskState.STARTING))) for t in tasks], version=2)

    def revalidate() -> object:
        left = still_valid(by_slot(plan, service.id, then), service.id, then=then, now=now)
        return first_part(left, service.id, now)

    return revalidate


@shape(Revalidator, "part after part is written, and in between others write")
def _(size: int) -> Work:
    service, places = a_service(replicas=size), nodes_for(size)
    tasks = replicas(service, size, places)
    then = snapshot_of([service, a_revision(service)], places, tasks)
    plan = tuple(Update(replace(task, desired_state=TaskState.SHUTDOWN)) for task in tasks)
    failed = [Update(replace(task, status=TaskStatus(TaskState.FAILED))) for task in tasks[::20]]
    views = [then.with_changes(failed[: n + 1], version=n + 2) for n in range(len(failed))]

    def revalidate() -> object:
        meanwhile = Revalidator(service.id, then)
        for number, now in enumerate(views):
            meanwhile.note([failed[number].object], version=now.version)
            part = plan[20 * number : 20 * (number + 1)]
            assert len(meanwhile.still_valid(part, now)) == len(part) - 1
        return meanwhile

    return revalidate


# -- users


@shape(NodePolicies.keys_to_skip, "each service asks for what every other node allows")
def _(size: int) -> Work:
    places = [
        replace(node, description=replace(node.description, allowance=Allowance(privileged=at % 2 == 0)))
        for at, node in enumerate(nodes_for(size))
    ]
    container = ContainerSpec(confinement=Confinement(privileged=True))
    specs = [a_service_spec(f"s{at}", container=container, is_global=True) for at in range(size)]

    def work() -> object:
        known = NodePolicies(places)
        return [(known.keys_to_skip(spec, None), known.warnings_of(spec)) for spec in specs]

    return work


@shape(explain_service, "many tasks wait")
def _(size: int) -> Work:
    service, places = a_service(replicas=size, ports=(a_port(),)), nodes_for(size)
    tasks = [replace(t, status=TaskStatus(TaskState.PENDING, err="no suitable node")) for t in replicas(service, size)]
    snapshot = snapshot_of([service, a_revision(service)], places, tasks)
    return partial(explain_service, snapshot, service, [])


@shape(explain_service, "many tasks wait for a node that has their data")
def _(size: int) -> Work:
    data = ContainerSpec(mounts=(Mount(MountType.VOLUME, "data", "/data"),))
    service, places = a_service(replicas=size, container=data), nodes(1, state=NodeState.DOWN)
    gone = replicas(service, size, places, desired=TaskState.SHUTDOWN)
    gone = [replace(t, id=f"{t.id}-old") for t in gone]
    waiting = replicas(service, size, state=TaskState.PENDING)
    return partial(explain_service, snapshot_of([service, a_revision(service)], places, gone, waiting), service, [])


@shape(explain_service, "many tasks have failed on a host path")
def _(size: int) -> Work:
    container = ContainerSpec(mounts=(Mount(MountType.BIND, "/conf", "/conf"),))
    service, places = a_service(replicas=size, container=container), nodes_for(size)
    tasks = replicas(service, size, places, state=TaskState.FAILED, err="cannot mount /conf")
    return partial(explain_service, snapshot_of([service, a_revision(service)], places, tasks), service, [])


@shape(explain_service, "many tasks run, and each has a story")
def _(size: int) -> Work:
    service, places = a_service(replicas=size), nodes_for(size)
    tasks = replicas(service, size, places)
    before = snapshot_of([service, a_revision(service)], places)
    snapshot, events = before.step([Create(task) for task in tasks], version=2)
    return partial(explain_service, snapshot, service, [(2, events)])


@shape(explain_service, "many tasks run that break its limit and its affinities")
def _(size: int) -> Work:
    service = a_service(replicas=size, max_replicas=1, affinities=("service!=web", "service==web@node.labels.rack"))
    places = nodes_for(size)
    snapshot = snapshot_of([service, a_revision(service)], places, replicas(service, size, places))
    return partial(explain_service, snapshot, service, [])


@shape(differences, "hundreds of variables, labels and mounts")
def _(size: int) -> Work:
    def with_all(number: int) -> ServiceSpec:
        mounts = tuple(Mount(MountType.VOLUME, f"v{number}-{n}", f"/data/{n}") for n in range(size))
        container = ContainerSpec(env=tuple(f"A{n}={number}" for n in range(size)), mounts=mounts)
        return a_service_spec(labels={f"a{n}": f"{number}" for n in range(size)}, container=container)

    return partial(differences, with_all(1), with_all(2))


@shape(explain_task, "beside many tasks and nodes")
def _(size: int) -> Work:
    service, places = a_service(replicas=size), nodes_for(size)
    tasks = replicas(service, size, places)
    return partial(explain_task, snapshot_of([service, a_revision(service)], places, tasks), tasks[0], [])


@shape(explain_task, "hundreds of constraints, of which each node meets one")
def _(size: int) -> Work:
    constraints = tuple(f"node.labels.number=={n}" for n in range(size // 10))
    service = a_service(constraints=constraints)
    (task,) = replicas(service, 1)
    return partial(explain_task, snapshot_of([service, a_revision(service)], nodes(30), [task]), task, [])


@shape(explain_task, "each of many nodes refuses it for something else")
def _(size: int) -> Work:
    service = a_service(constraints=("node.labels.number==none",), reserve_cpus=64)
    places = [
        replace(node, description=replace(node.description, resources=Resources(nano_cpus=n + 1)))
        for n, node in enumerate(nodes(size))
    ]
    (task,) = replicas(service, 1)
    return partial(explain_task, snapshot_of([service, a_revision(service)], places, [task]), task, [])


@shape(explain_task, "it could not be prepared, again and again")
def _(size: int) -> Work:
    service, places = a_service(), nodes(1)
    tasks = [
        replace(t, slot=1, attempt=t.slot, desired_state=TaskState.RUNNING if t.slot == size else TaskState.SHUTDOWN)
        for t in replicas(service, size, places, state=TaskState.REJECTED)
    ]
    return partial(explain_task, snapshot_of([service, a_revision(service)], places, tasks), tasks[-1], [])


@shape(explain_node, "many tasks run, and many wait")
def _(size: int) -> Work:
    service, places = a_service(replicas=size), nodes(1)
    other = a_service("other", replicas=size)
    tasks = [*replicas(service, size, places), *replicas(other, size)]
    snapshot = snapshot_of([service, other], map(a_revision, (service, other)), places, tasks)
    return partial(explain_node, snapshot, places[0], [])


@shape(user_events, "an entry with many tasks")
def _(size: int) -> Work:
    service, places = a_service(replicas=size), nodes_for(size)
    before = snapshot_of([service, a_revision(service)], places)
    snapshot, events = before.step([Create(task) for task in replicas(service, size, places)], version=2)
    return partial(user_events, events, snapshot)


@shape(predict_loss, "a node with many services")
def _(size: int) -> Work:
    services, places = [a_service(f"s{n:06}", reserve_memory_bytes=2**20) for n in range(size // 3)], nodes(3)
    tasks = [task for service in services for task in replicas(service, 1, places[:1])]
    return partial(
        predict_loss, snapshot_of(services, map(a_revision, services), places, tasks), [places[0].id], now=NOW
    )


@shape(has_ready_survivor, "every replica is on a node that is down")
def _(size: int) -> Work:
    service = a_service(replicas=size)
    places = nodes_for(size, state=NodeState.DOWN)
    snapshot = snapshot_of([service, a_revision(service)], places, replicas(service, size, places))
    return partial(has_ready_survivor, snapshot, service)


@shape(unavailable_image, "many tasks have failed, and every holder of the image is down")
def _(size: int) -> Work:
    digest = f"sha256:{1:064}"
    service = a_service(replicas=size, container=ContainerSpec(image=f"shop:1@{digest}"))
    places = nodes_for(size, state=NodeState.DOWN)
    image = ClusterImage("image", digest=digest, has_no_registry=True, holders=tuple(node.id for node in places))
    tasks = replicas(service, size, places, state=TaskState.FAILED)
    snapshot = snapshot_of([service, a_revision(service), image], places, tasks)
    return partial(unavailable_image, snapshot, service, service.spec.task_template)


@shape(forecast, "a new service")
def _(size: int) -> Work:
    service = a_service(replicas=size)
    changes = [Create(service), Create(a_revision(service))]
    return partial(forecast, snapshot_of(nodes_for(size)), changes, [service.id], now=NOW)


@shape(volume_warnings, "many services that write one volume")
def _(size: int) -> Work:
    container = ContainerSpec(mounts=(Mount(MountType.VOLUME, "shared", "/data"),))
    services = [a_service(f"s{n:06}", spec=a_service_spec(f"s{n:06}", container=container)) for n in range(size)]
    places = nodes(3)
    tasks = [task for service in services for task in replicas(service, 1, places)]
    snapshot = snapshot_of([*services, *map(a_revision, services)], places, tasks)
    return partial(volume_warnings, snapshot, [service.spec for service in services])


@shape(unsupported_warnings, "a global service that none of many nodes supports")
def _(size: int) -> Work:
    spec = a_service_spec(is_global=True, container=ContainerSpec(isolation="hyperv"))
    return partial(unsupported_warnings, snapshot_of(nodes(size)), [spec])


@shape(forecast, "another image")
def _(size: int) -> Work:
    # Foreseen in a dozen steps, each of which looks at all of its tasks.
    count, config = size // 5, UpdateConfig(parallelism=1, monitor_seconds=1)
    before, places = a_service(replicas=count, update=config), nodes_for(count)
    after = a_service(replicas=count, update=config, image="registry.lab:5000/web:2", spec_version=2)
    snapshot = snapshot_of([before, a_revision(before)], places, replicas(before, count, places))
    changes = [Update(after), Create(a_revision(after))]

    def planned() -> object:
        spec_changes = changed_specs(snapshot, snapshot.with_changes(changes, version=2), before.id)
        return spec_changes, forecast(snapshot, changes, [before.id], now=NOW)

    return planned


@shape(forecast, "many new services")
def _(size: int) -> Work:
    services = [a_service(f"s{n:06}") for n in range(size)]
    services = [replace(service, keeps=decide_keeps(service.spec)) for service in services]  # as a deploy stores them
    changes = [change for service in services for change in (Create(service), Create(a_revision(service)))]
    return partial(forecast, snapshot_of(nodes_for(size)), changes, [service.id for service in services], now=NOW)
