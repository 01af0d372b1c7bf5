"""Shapes for Compose projects: host folders, stopped services, releases, and access to volumes and kept files."""

from collections.abc import Iterable
from functools import partial

from lib.shapes.parts import NOW, Work, nodes, nodes_for, reconciled, replicas, shape, snapshot_of
from lib.specs.builders import a_revision, a_service
from msgspec.structs import replace

from pyswarm.common.rules.node_support.agent_features import HOST_FOLDERS
from pyswarm.manager.api.access.checks import (
    check_may_back_up,
    check_may_force_undo,
    check_may_manage_copies,
    check_may_write_volume,
)
from pyswarm.manager.api.access.logs import with_access_times
from pyswarm.manager.api.access.relay import check_kept_files_permitted
from pyswarm.manager.api.access.rights import Rights
from pyswarm.manager.api.access.stack_locks import check_stack_locks
from pyswarm.manager.api.explain.downtime import is_down_while_replaced
from pyswarm.manager.api.explain.host_folders import found_folders, paths_to_survey
from pyswarm.manager.api.explain.stacks import explain_stack
from pyswarm.manager.core.dispatcher.assignments import AssignedTask, log_scopes_of_new_tasks
from pyswarm.manager.core.orchestrator.ended_files import version_before_release
from pyswarm.manager.core.orchestrator.reconcile import reconcile
from pyswarm.manager.core.orchestrator.stopping import reconcile_stopped
from pyswarm.manager.core.scheduler.schedule import schedule
from pyswarm.manager.store.changes import Create, Plan, Update
from pyswarm.proto.model.objects import PROJECT_LABEL, STACK_LABEL, Service, VolumeHome
from pyswarm.proto.model.releases import Baseline, FormerService, ReleaseStatus, Rollout, Stack, StackLock
from pyswarm.proto.model.spec import ContainerSpec, Mount, ReplicatedMode, ServiceMode, UpdateConfig
from pyswarm.proto.model.states import MountType
from pyswarm.proto.model.users import User, UserRole, UserSpec
from pyswarm.proto.v1.needs_pb2 import PathQueryResult
from pyswarm.proto.v1.runtime_pb2 import KeptFilesRequest


def _service(name: str, mount: Mount) -> Service:
    service = a_service(name, container=ContainerSpec("app:1", mounts=(mount,)))
    return replace(service, spec=replace(service.spec, labels={STACK_LABEL: "shop", PROJECT_LABEL: "shop"}))


@shape(found_folders, "every node has a replica, and the host folder")
def _(size: int) -> Work:
    service = _service("shop_db", Mount(MountType.BIND, "/mnt/db", "/data"))
    places = [replace(node, description=replace(node.description, features=(HOST_FOLDERS,))) for node in nodes(size)]
    snapshot = snapshot_of([service, a_revision(service)], places, replicas(service, size, places))
    answers = {node.id: PathQueryResult() for node in places}
    return lambda: (paths_to_survey(snapshot, [service.spec]), found_folders(snapshot, [service.spec], answers))


def _scheduled(mounts: Iterable[Mount]) -> Work:
    services = [_service(f"shop_db{number}", mount) for number, mount in enumerate(mounts)]
    tasks = [task for service in services for task in replicas(service, 1)]
    snapshot = snapshot_of(services, map(a_revision, services), nodes(3), tasks)
    return partial(schedule, snapshot, tasks, now=NOW)


@shape(schedule, "each service of a project has a volume")
def _(size: int) -> Work:
    return _scheduled(Mount(MountType.VOLUME, f"shop_data{n}", "/data", single_node=True) for n in range(size))


@shape(schedule, "each service of a project has a host folder")
def _(size: int) -> Work:
    return _scheduled(Mount(MountType.BIND, f"/srv/data{n}", "/data") for n in range(size))


@shape(schedule, "all services of a project write one host folder")
def _(size: int) -> Work:
    return _scheduled([Mount(MountType.BIND, "/srv/data", "/data")] * size)


@shape(schedule, "many services are in member groups")
def _(size: int) -> Work:
    services = [a_service(f"m{n}", constraints=("node.role==worker",)) for n in range(size)]
    services = [replace(s, spec=replace(s.spec, member_group=f"g{n // 3}")) for n, s in enumerate(services)]
    tasks = [task for service in services for task in replicas(service, 1)]
    snapshot = snapshot_of(services, map(a_revision, services), nodes(3), tasks)
    return partial(schedule, snapshot, tasks, now=NOW)


@shape(reconcile, "the replicas are members, and are updated")
def _(size: int) -> Work:
    old = _service("shop_db", Mount(MountType.VOLUME, "shop_db{{.Task.Slot}}", "/data"))
    old = replace(old, spec=replace(old.spec, mode=ServiceMode(replicated=ReplicatedMode(size))))
    template = replace(old.spec.task_template, force_update=1)
    new = replace(old, spec=replace(old.spec, task_template=template), spec_version=old.spec_version + 1)
    places = nodes_for(size)
    return reconciled(new, [a_revision(old)], places, replicas(old, size, places))


@shape(reconcile_stopped, "all replicas still run")
def _(size: int) -> Work:
    service, places = replace(a_service("web"), is_stopped=True), nodes_for(size)
    return reconciled(service, places, replicas(service, size, places))


def _sharing(size: int) -> list[Service]:
    return [_service(f"shop_web{number}", Mount(MountType.VOLUME, "shop_dir", "/app")) for number in range(size)]


@shape(check_may_write_volume, "every service mounts the volume")
def _(size: int) -> Work:
    return partial(check_may_write_volume, Rights(UserRole.OPERATOR), snapshot_of(_sharing(size)), "shop_dir")


@shape(check_may_manage_copies, "every service mounts the volume")
def _(size: int) -> Work:
    snapshot = snapshot_of(_sharing(size), [VolumeHome("shop_web0.1", volumes=("shop_dir",))])
    return partial(check_may_manage_copies, Rights(UserRole.OPERATOR), snapshot, "shop_dir")


@shape(check_kept_files_permitted, "every service mounts one volume")
def _(size: int) -> Work:
    request = KeptFilesRequest(stack="shop", service="shop_web0")
    return partial(check_kept_files_permitted, Rights(UserRole.OPERATOR), snapshot_of(_sharing(size)), request)


@shape(check_may_force_undo, "every service is in the undo log, and mounts one volume")
def _(size: int) -> Work:
    services = _sharing(size)
    baseline = Baseline(services=tuple(FormerService(service.spec.name, service.spec) for service in services))
    return partial(check_may_force_undo, Rights(UserRole.OPERATOR), snapshot_of(services), baseline)


@shape(check_stack_locks, "the lock's holder stops every service")
def _(size: int) -> Work:
    services, stack = _sharing(size), Stack("shop", lock=StackLock(user="alice", reason="incident"))
    changes = [Update(replace(service, is_stopped=True)) for service in services]
    return partial(check_stack_locks, snapshot_of([stack], services), changes, user="alice")


@shape(explain_stack, "the task of every service waits")
def _(size: int) -> Work:
    services, stack = _sharing(size), Stack("shop")
    tasks = [task for service in services for task in replicas(service, 1)]
    snapshot = snapshot_of([stack], services, map(a_revision, services), nodes_for(size), tasks)
    return partial(explain_stack, snapshot, stack, now=NOW)


@shape(check_may_back_up, "every service mounts the volume")
def _(size: int) -> Work:
    return partial(check_may_back_up, Rights(UserRole.OPERATOR), snapshot_of(_sharing(size)), "shop_dir")


@shape(with_access_times, "a new user gets a stack of many services")
def _(size: int) -> Work:
    plan = Plan((Create(User("u1", spec=UserSpec(name="ada", role=UserRole.VIEWER, stacks=("shop",)))),))
    return partial(with_access_times, snapshot_of(_sharing(size)), plan, now=NOW)


@shape(is_down_while_replaced, "all of many replicas are replaced at once")
def _(size: int) -> Work:
    service, places = a_service("web", replicas=size), nodes_for(size)
    service = replace(service, spec=replace(service.spec, update_config=UpdateConfig(parallelism=0)))
    snapshot = snapshot_of([service, a_revision(service)], places, replicas(service, size, places))
    return partial(is_down_while_replaced, snapshot, service)


def _stack_in_release(services: Iterable[Service]) -> Stack:
    baseline = Baseline(1, services=tuple(FormerService(service.spec.name, service.spec) for service in services))
    return Stack("shop", history=(ReleaseStatus(2),), current=2, rollout=Rollout(2), baseline=baseline)


@shape(log_scopes_of_new_tasks, "a node gets a task of every service")
def _(size: int) -> Work:
    services = _sharing(size)
    snapshot = snapshot_of(services, [_stack_in_release(services)])
    tasks = [AssignedTask(task, a_revision(service)) for service in services for task in replicas(service, 1)]
    return lambda: log_scopes_of_new_tasks(snapshot, tasks)


@shape(version_before_release, "the last service of a large release")
def _(size: int) -> Work:
    services = _sharing(size)
    return partial(version_before_release, snapshot_of(services, [_stack_in_release(services)]), services[-1])
