"""What a quota counts, and which defaults a written spec gets."""

import re
from contextlib import nullcontext
from typing import Any

import pytest
from lib.managers.features import released_stack, rollback_stack, undo_stack
from lib.specs.builders import a_revision
from msgspec.structs import replace

from pyswarm.common.specs.quotas import default_warnings
from pyswarm.manager.api.access.quotas import check_quotas, has_quotas, requires_user_namespace, scope_usage
from pyswarm.manager.core.operations.defaults import exemption_warnings, with_defaults
from pyswarm.manager.core.operations.services import update_service
from pyswarm.manager.store.changes import Create, Delete, Expect, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import PermissionDenied
from pyswarm.proto.model.confinement import Confinement
from pyswarm.proto.model.objects import STACK_LABEL, Cluster, JobStatus, Node, Service, UpdateStatus
from pyswarm.proto.model.releases import Baseline, FormerService
from pyswarm.proto.model.resources import ResourceRequirements, Resources
from pyswarm.proto.model.spec import (
    Autoscale,
    Companion,
    ContainerSpec,
    CronSchedule,
    GlobalMode,
    LogDriver,
    NodeSpec,
    OneOff,
    Placement,
    ReplicatedJob,
    ReplicatedMode,
    ServiceMode,
    ServiceSpec,
    TaskSpec,
)
from pyswarm.proto.model.states import CompanionKind, Concurrency, UpdateState
from pyswarm.proto.model.users import Quota, User, UserRole, UserSpec
from pyswarm.proto.model.volumes import ClusterVolume, ManagedVolume

GLOBAL = ServiceMode(global_mode=GlobalMode())
JOB = ServiceMode(replicated_job=ReplicatedJob(max_concurrent=2, total_completions=50))
PRIVILEGED = Confinement(privileged=True)
DEFAULT_ON = Cluster("c", default_user_namespace="auto")


def user(name: str = "alice", stack: str = "shop*", *, requires: bool = False, **quota: int) -> User:
    spec = UserSpec(name, UserRole.OPERATOR, (stack,), quota=Quota(**quota), requires_user_namespace=requires)
    return User(name, spec=spec)


def memory(limit: int, nano_cpus: int = 0) -> ResourceRequirements:
    return ResourceRequirements(Resources(memory_bytes=limit), Resources(nano_cpus=nano_cpus))


def service(task: TaskSpec = TaskSpec(), *, stack: str = "shop", replicas: int = 1, **fields: Any) -> Service:  # noqa: B008
    fields = {"mode": ServiceMode(ReplicatedMode(replicas)), **fields}
    return Service(f"{stack}_web", spec=ServiceSpec(f"{stack}_web", {STACK_LABEL: stack}, task, **fields))


def with_container(**fields: Any) -> Service:
    return service(TaskSpec(ContainerSpec("web", **fields)))


def volume(name: str, **options: str) -> ManagedVolume:
    return ManagedVolume(name, name=name, cluster=ClusterVolume({f"{key}-bytes": v for key, v in options.items()}))


@pytest.mark.parametrize(
    ("counted", "tasks"),
    [
        (service(replicas=4), 4),
        (replace(service(replicas=4), is_stopped=True), 4),
        (service(autoscale=Autoscale(max_replicas=9)), 9),
        (service(mode=GLOBAL), 3),
        (service(TaskSpec(placement=Placement(("node.labels.zone==1",))), mode=GLOBAL), 1),
        (service(mode=JOB), 2),
        (service(mode=ServiceMode(replicated_job=ReplicatedJob(0, 50))), 50),
        (service(stack="shop-review"), 1),
        (service(stack="blog"), 0),
    ],
)
def test_a_service_counts_with_the_most_tasks_that_it_can_run(counted: Service, tasks: int):
    nodes = [Node(f"n{n}", spec=NodeSpec(labels={"zone": str(n)})) for n in range(3)]
    assert scope_usage(Snapshot.of(counted, *nodes), user().spec).tasks == tasks


def test_sidecars_add_up_init_containers_count_at_their_peak_and_volumes_count_as_disk():
    container = ContainerSpec(layer_limit_bytes=10)
    init, sidecar = (
        Companion("", kind, container, memory(limit, 1))
        for kind, limit in ((CompanionKind.INIT, 120), (CompanionKind.SIDECAR, 50))
    )
    web = service(TaskSpec(container, memory(100, 4), companions=(init, sidecar)), replicas=2)
    snapshot = Snapshot.of(web, volume("shop_a_b", limit="1m"), volume("blog_a", limit="1m"))
    usage = scope_usage(snapshot, user().spec)
    assert (usage.memory_bytes, usage.nano_cpus, usage.disk_bytes) == (300, 10, 60 + 1024**2)


def test_added_replicas_count_with_a_larger_last_working_version():
    """After two failed updates, that version is not the previous spec."""
    small, large = TaskSpec(resources=memory(10)), TaskSpec(resources=memory(90))
    web = replace(service(small), previous_spec=service(small).spec, spec_version=3, working_version=1)
    snapshot = Snapshot.of(user(memory_bytes=100), web, a_revision(service(large)))
    scaled = replace(web, spec=service(small, replicas=2).spec)

    with pytest.raises(PermissionDenied, match="exceeds the quota") as refusal:
        check_quotas(snapshot, [Update(scaled)])
    assert "last working version" in refusal.value.remedy
    check_quotas(snapshot, [Update(replace(scaled, working_version=0))])


def test_an_unfinished_update_counts_with_its_larger_version():
    web = replace(service(TaskSpec(resources=memory(10))), previous_spec=service(TaskSpec(resources=memory(90))).spec)
    for state, expected in ((UpdateState.PAUSED, 90), (UpdateState.COMPLETED, 10)):
        snapshot = Snapshot.of(replace(web, update_status=UpdateStatus(state)))
        assert scope_usage(snapshot, user().spec).memory_bytes == expected


@pytest.mark.parametrize(
    ("limited", "unbounded", "message"),
    [
        (user(memory_bytes=100), service(), "service shop_web: it needs a memory limit"),
        (user(memory_bytes=100), service(TaskSpec(resources=memory(1), companions=(Companion(),))), "memory limit"),
        (user(disk_bytes=100), service(), "writable layer"),
        (user(disk_bytes=100), volume("shop_data"), "volume shop_data: it needs a size"),
        (user(tasks=9), service(mode=JOB, schedule=CronSchedule(concurrency=Concurrency.ALLOW)), "may overlap"),
        (user(requires=True), service(), "without a user namespace"),
    ],
)
def test_what_has_no_bound_is_refused_unless_it_predates_the_quota(limited: User, unbounded: Any, message: str):
    with pytest.raises(PermissionDenied, match=message):
        check_quotas(Snapshot.of(limited), [Create(unbounded)])
    check_quotas(Snapshot.of(limited, unbounded), [Update(unbounded)])


def test_a_write_is_judged_by_its_sum_and_by_every_quota_that_covers_it():
    old, new = service(replicas=3), service(stack="shop2", replicas=3)
    check_quotas(Snapshot.of(user(tasks=3), old), [Delete("service", old.id), Create(new)])
    with pytest.raises(PermissionDenied, match=r"quota of bob .* 0 used, 3 more requested, 2 allowed"):
        check_quotas(Snapshot.of(user(tasks=9), user("bob", "shop2", tasks=2), old), [Create(new)])


def test_relabelling_a_service_into_a_scope_counts():
    outside = replace(service(stack="blog", replicas=2), id="shop_web")
    with pytest.raises(PermissionDenied, match="2 more requested"):
        check_quotas(Snapshot.of(user(tasks=1), outside), [Update(service(replicas=2))])


def test_a_spec_is_untouched_without_a_setting():
    spec = service().spec
    assert with_defaults(Snapshot.of(Cluster("c"), user(stack="blog", default_memory_bytes=9)), spec) is spec


def test_each_container_without_a_limit_gets_the_smallest_default_but_at_least_its_reservation():
    reserving = Companion(resources=ResourceRequirements(reservations=Resources(memory_bytes=70)))
    spec = service(TaskSpec(companions=(reserving, Companion(resources=memory(5))))).spec
    snapshot = Snapshot.of(user(default_memory_bytes=60), user("bob", "shop", default_memory_bytes=50))
    task = with_defaults(snapshot, spec).task_template
    assert [member.resources.limits.memory_bytes for member in (task, *task.companions)] == [50, 70, 5]


def test_a_default_that_only_a_sidecar_gets_is_named_once():
    spec = service(TaskSpec(resources=memory(9), companions=(Companion("log"),))).spec
    written = with_defaults(Snapshot.of(user(default_memory_bytes=1024)), spec)
    (warning,) = default_warnings(stored=spec, requested=spec, written=written)
    assert warning.endswith("for it: a memory limit of 1KiB for log")
    assert default_warnings(stored=written, requested=spec, written=written) == []


@pytest.mark.parametrize(
    ("is_on", "stored", "requested", "options", "expected"),
    [
        (False, None, "host", {}, ""),
        (False, "", "host", {}, ""),
        (False, "host", "host", {}, "host"),
        (False, "auto", "", {}, ""),
        (True, None, "", {}, "auto"),
        (True, None, "host", {}, "host"),
        (True, "", "host", {}, ""),
        (True, "", "", {}, "auto"),
        (True, "auto", "host", {}, "host"),
        (True, "", "", {"is_edit": True}, ""),
        (True, "auto", "", {"is_edit": True}, "auto"),
        (True, "auto", "", {"is_rollback": True}, ""),
    ],
)
def test_the_clusters_default(is_on: bool, stored: str | None, requested: str, options: Any, expected: str):
    existing = [] if stored is None else [with_container(user_namespace=stored)]
    snapshot = Snapshot.of(DEFAULT_ON if is_on else Cluster("c"), *existing)
    spec = with_defaults(snapshot, with_container(user_namespace=requested, dir="/new").spec, **options)
    assert spec.task_template.container_spec.user_namespace == expected


@pytest.mark.parametrize("fields", [{"confinement": PRIVILEGED}, {"user_namespace": "host"}, {"dir": "C:\\app"}])
def test_what_is_exempt_from_the_default_is_refused_under_a_requirement(fields: Any):
    spec = with_container(**fields).spec
    assert with_defaults(Snapshot.of(DEFAULT_ON), spec).task_template.container_spec.user_namespace != "auto"
    with pytest.raises(PermissionDenied, match="must use user namespaces"):
        with_defaults(Snapshot.of(user(requires=True)), spec)


def test_a_privileged_service_that_predates_the_requirement_does_not_block_its_stack():
    agent = with_container(confinement=PRIVILEGED)
    assert with_defaults(Snapshot.of(user(requires=True), agent), agent.spec) == agent.spec


@pytest.mark.parametrize(
    ("undo", "state", "expected"),
    [(False, UpdateState.PAUSED, "auto"), (True, UpdateState.COMPLETED, "auto"), (True, UpdateState.PAUSED, "")],
)
def test_only_undoing_a_failed_update_returns_to_no_user_namespace(undo: bool, state: UpdateState, expected: str):
    old, new = with_container(), with_container(user_namespace="auto", dir="/new")
    web = replace(new, previous_spec=old.spec, update_status=UpdateStatus(state))
    stack, *releases = released_stack("shop", [old.spec], [new.spec])
    stack = replace(stack, baseline=Baseline(1, services=(FormerService(old.spec.name, old.spec),)))
    snapshot = Snapshot.of(user(requires=True), web, stack, *releases)
    plan, _ = (undo_stack if undo else rollback_stack)(snapshot, "shop", new_id=lambda: "id")
    check_quotas(snapshot, plan.changes)
    written = plan.written(Service, 1)
    assert written is not None
    assert written.spec.task_template.container_spec.user_namespace == expected


@pytest.mark.parametrize(("state", "expected"), [(UpdateState.COMPLETED, "auto"), (UpdateState.PAUSED, "")])
def test_a_service_rolls_back_to_no_user_namespace_only_from_a_failed_update(state: UpdateState, expected: str):
    old, new = with_container(), with_container(user_namespace="auto", dir="/new")
    snapshot = Snapshot.of(user(requires=True), replace(new, previous_spec=old.spec, update_status=UpdateStatus(state)))
    plan = update_service(snapshot, new.id, 0, old.spec, hooks=(), rollback=True)
    check_quotas(snapshot, plan.changes)
    written = plan.written(Service, 1)
    assert written is not None
    assert written.spec.task_template.container_spec.user_namespace == expected


def test_a_build_needs_a_user_namespace_if_any_of_its_stacks_does():
    snapshot = Snapshot.of(user(requires=True), user("bob", "blog", tasks=1))
    assert requires_user_namespace(snapshot, ["blog", "shop-x"])
    assert not requires_user_namespace(snapshot, ["blog", ""])


def test_a_service_that_cannot_have_the_default_user_namespace_is_told_so_unless_it_opts_out() -> None:
    specs = [with_container(confinement=PRIVILEGED, user_namespace=mode).spec for mode in ("", "host")]
    (warning,) = exemption_warnings(Snapshot.of(DEFAULT_ON), [*specs, service().spec])
    assert "shop_web gets no user namespace, because one cannot be combined with privileged" in warning
    assert exemption_warnings(Snapshot.of(Cluster("c")), specs) == []


LIMITED = TaskSpec(ContainerSpec("web", user_namespace="auto"), resources=memory(10))


@pytest.mark.parametrize(
    ("owner", "written", "message"),
    [
        (user(stack="shop", tasks=2), service(replicas=2), ""),
        (user(stack="shop", tasks=2), service(replicas=3), "service shop_web"),
        (user(memory_bytes=10, requires=True), service(LIMITED), ""),
        (user(memory_bytes=10), service(), "limits.memory"),
        (user(memory_bytes=10, default_memory_bytes=5), service(), "the stack's defaults"),
        (user(tasks=1), service(schedule=CronSchedule(concurrency=Concurrency.FORBID)), ""),
        (user(tasks=1), replace(service(), update_status=UpdateStatus(UpdateState.UPDATING)), ""),
        (user(disk_bytes=1 << 30), ManagedVolume("v1", name="shop_data"), ""),
        (
            user(disk_bytes=1 << 30),
            ManagedVolume(
                "v1", name="shop_data", cluster=ClusterVolume({"limit-bytes": "1000000000"}, {STACK_LABEL: "shop"})
            ),
            "",
        ),
        (
            user(disk_bytes=1 << 30),
            ManagedVolume("v1", name="shop_data", cluster=ClusterVolume({}, {STACK_LABEL: "shop"})),
            "volume shop_data",
        ),
    ],
)
def test_a_write_within_the_quota_passes_and_a_refusal_names_its_object(
    owner: User, written: Any, message: str
) -> None:
    written = replace(written, id="id")
    with pytest.raises(PermissionDenied) if message else nullcontext() as refused:
        check_quotas(Snapshot.of(owner), [Expect("user", owner.id, 0), Create(written)])
    assert not message or message in f"{refused.value.message} {refused.value.remedy}"


def test_a_scope_over_its_quota_can_still_be_edited() -> None:
    snapshot = Snapshot.of(
        owner := user(stack="shop", tasks=1), service(replicas=3), ManagedVolume("v1", name="shop_data")
    )
    assert scope_usage(snapshot, owner.spec).tasks == 3
    check_quotas(snapshot, [Update(service(replicas=3))])
    assert (has_quotas(snapshot), has_quotas(Snapshot.of())) == (True, False)


@pytest.mark.parametrize(("one_off", "ended_at", "tasks"), [(OneOff("a"), 9, 0), (OneOff("a"), 0, 1), (None, 9, 1)])
def test_a_finished_compose_run_counts_only_in_the_store(one_off: OneOff | None, ended_at: float, tasks: int) -> None:
    job = service(replace(LIMITED, one_off=one_off), mode=ServiceMode(replicated_job=ReplicatedJob()))
    usage = scope_usage(Snapshot.of(replace(job, job_status=JobStatus(1, ended_at=ended_at))), user().spec)
    assert (usage.tasks, usage.memory_bytes, usage.store_bytes) == (tasks, 10 * tasks, 4096 + 1024 * tasks)


@pytest.mark.parametrize(
    ("driver", "options", "message"),
    [
        ("json-file", {"max-size": "10m", "max-file": "3"}, ""),
        ("local", {"max-file": "5"}, ""),
        ("", {"max-size": "100g"}, "--quota-disk"),
        ("", {"max-file": "7"}, ""),
        ("", {"max-file": "8"}, "100MiB more requested"),
        ("gelf", {"cache-max-size": "1g"}, "--quota-disk"),
        ("json-file", {"max-size": "-1"}, "its logs need a size"),
        ("", {"max-buffer-size": "256m"}, "--quota-memory"),
        ("fluentd", {"fluentd-buffer-limit": "256m"}, "--quota-memory"),
    ],
)
def test_each_containers_logs_count_beyond_their_default_size(driver: str, options: Any, message: str) -> None:
    container = ContainerSpec(layer_limit_bytes=1)
    sidecar = Companion("", CompanionKind.SIDECAR, container, memory(1))
    task = TaskSpec(container, memory(1), companions=(sidecar,), log_driver=LogDriver(driver, options))
    with pytest.raises(PermissionDenied, match=message) if message else nullcontext():
        check_quotas(Snapshot.of(user(disk_bytes=96 << 20, memory_bytes=2)), [Create(service(task))])


@pytest.mark.parametrize(
    ("quota", "measured", "message"),
    [
        ({"disk_bytes": 96}, 700, "700B used, 32B more requested, 96B allowed.*data ls"),
        ({"disk_bytes": 700}, 700, ""),
        ({"disk_bytes": 48}, 0, "32B used.*Ask for less"),
        ({"disk_bytes": 16}, 20, "32B used"),
        ({"tasks": 1}, 700, "Ask for less"),
        ({"tasks": 1, "disk_bytes": 96}, 700, "Ask for less"),
    ],
)
def test_a_scope_that_holds_more_than_its_disk_quota_cannot_grow(quota: Any, measured: int, message: str) -> None:
    web = with_container(layer_limit_bytes=32)
    snapshot = Snapshot.of(replace(user(**quota), measured_disk_bytes=measured), web)
    check_quotas(snapshot, [Update(with_container(layer_limit_bytes=32, dir="/fixed"))])
    with pytest.raises(PermissionDenied) if message else nullcontext() as refused:
        check_quotas(snapshot, [Update(service(web.spec.task_template, replicas=2))])
    assert not message or re.search(message, f"{refused.value.message} {refused.value.remedy}")


def sized(resource: str, *, limit: int, reservation: int) -> ResourceRequirements:
    return ResourceRequirements(Resources(**{resource: limit}), Resources(**{resource: reservation}))


@pytest.mark.parametrize("resource", ["memory_bytes", "nano_cpus"])
@pytest.mark.parametrize(("limit", "reservation"), [(10, 900), (900, 10), (0, 900), (900, 0)])
def test_each_container_counts_with_the_larger_of_limit_and_reservation(resource: str, limit: int, reservation: int):
    large = sized(resource, limit=limit, reservation=reservation)
    swapped = sized(resource, limit=reservation, reservation=limit)
    task = TaskSpec(resources=large)
    sidecar = Companion(kind=CompanionKind.SIDECAR, resources=swapped)
    init = Companion(kind=CompanionKind.INIT, resources=large)
    updating = replace(service(), previous_spec=service(task).spec, update_status=UpdateStatus(UpdateState.PAUSED))

    def usage(counted: Service) -> int:
        return getattr(scope_usage(Snapshot.of(counted, Node("n1")), user().spec), resource)

    assert usage(service(task)) == 900
    assert usage(service(replace(task, companions=(sidecar,)))) == 1800
    assert usage(service(TaskSpec(companions=(init,)))) == 900
    assert usage(service(task, mode=JOB)) == 1800
    assert usage(service(task, mode=GLOBAL)) == 900
    assert usage(service(task, autoscale=Autoscale(max_replicas=3))) == 2700
    assert usage(updating) == 900


@pytest.mark.parametrize("resource", ["memory_bytes", "nano_cpus"])
@pytest.mark.parametrize("larger", ["limit", "reservation"])
def test_a_limit_or_reservation_beyond_the_quota_can_stay_and_shrink_but_not_grow(resource: str, larger: str):
    def web(amount: int, replicas: int = 2) -> Service:
        amounts = {"limit": 10, "reservation": 10, larger: amount}
        return service(TaskSpec(ContainerSpec("web"), sized(resource, **amounts)), replicas=replicas)

    snapshot = Snapshot.of(user(**{resource: 256}), web(900))
    for allowed in (web(900), web(800), web(900, replicas=1)):
        check_quotas(snapshot, [Update(allowed)])
    for refused in (web(901), web(900, replicas=3)):
        with pytest.raises(PermissionDenied, match="exceeds the quota of alice"):
            check_quotas(snapshot, [Update(refused)])
