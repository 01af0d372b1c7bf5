"""The managers' rules about a task's containers, each with a companion as the only container that it concerns."""

import pytest
from lib.managers.access_api import SHOP_OPERATOR, AccessApi, in_stack, label_of
from lib.specs.builders import a_cluster, a_location, a_node, a_revision, a_service, a_service_spec, a_task
from lib.specs.companion_specs import SIDECAR_IMAGE, a_sidecar, an_init_container, moved_to_sidecar, with_companions
from lib.specs.elevated import container
from msgspec.structs import replace

from pyswarm.common.rules.storage.mount_claims import has_writable_mount
from pyswarm.common.specs.autoscale import autoscale_problems, replica_resources, target_nano_cpus
from pyswarm.common.specs.devices.gpu_reservations import task_problems, units_by_container, with_gpus_reserved
from pyswarm.common.specs.differences import differences
from pyswarm.common.values.logins import password_login
from pyswarm.manager.api.access.rights import rights_of
from pyswarm.manager.api.access.view import view_of
from pyswarm.manager.api.audit.operations import describe_write
from pyswarm.manager.api.explain.host_paths import required_paths
from pyswarm.manager.api.explain.privileges import NodePolicies
from pyswarm.manager.api.explain.volume_warnings import volume_warnings
from pyswarm.manager.api.relay.authorizer import _describe
from pyswarm.manager.core.dispatcher.assignments import assignments_of
from pyswarm.manager.core.dispatcher.image_needs import image_needs
from pyswarm.manager.core.operations.cluster_images import remove_images
from pyswarm.manager.core.operations.registry_logins import with_service_logins
from pyswarm.manager.core.operations.secret_rotation import prune_payloads
from pyswarm.manager.core.orchestrator.updates.pending_revision import differs_only_in_placement
from pyswarm.manager.core.scheduler.schedule import schedule
from pyswarm.manager.store.changes import Create, Plan, Update
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, NotFound
from pyswarm.proto.model.confinement import GPU, Allowance, Confinement, Device, DeviceRequest
from pyswarm.proto.model.object_union import Object
from pyswarm.proto.model.objects import ClusterImage, Node, Service, Task
from pyswarm.proto.model.resources import GenericResource, Resources
from pyswarm.proto.model.spec import (
    Autoscale,
    Companion,
    ConfigReference,
    ConfigSpec,
    FileTarget,
    HealthConfig,
    Mount,
    SecretReference,
    SecretSpec,
    ServiceSpec,
    reservations_of,
    secrets_of,
)
from pyswarm.proto.model.states import MountType, TaskState
from pyswarm.proto.model.users import User
from pyswarm.proto.v1 import control_pb2 as pb
from pyswarm.worker.agent.describe import describe_node

CLUSTER = a_cluster()
FEATURES = describe_node().features
DIGEST = "sha256:" + "a" * 64
GIB = 1024**3
WEB = in_stack("shop_web")
KEY = SecretSpec("shop_key", label_of("shop"), b"content")


def node(id: str, **of_description: object) -> Node:
    plain = a_node(id)
    described = {"features": FEATURES, "allowance": Allowance(), **of_description}
    return replace(plain, description=replace(plain.description, **described))


def placed(spec: ServiceSpec, *others: Object, count: int = 4) -> list[Task]:
    service = a_service(spec=spec)
    tasks = [a_task(f"t{slot}", service=service, slot=slot, state=TaskState.PENDING) for slot in range(1, count + 1)]
    snapshot = Snapshot.of(CLUSTER, service, a_revision(service), *tasks, *others)
    changes = schedule(snapshot, tasks, now=1.0).changes
    return [change.object for change in changes if isinstance(change.object, Task)]


# -- scheduling


def test_a_privileged_companion_goes_only_where_the_node_allows_it() -> None:
    spec = with_companions(an_init_container(confinement=Confinement(privileged=True)))
    strict, lenient = node("strict"), node("lenient", allowance=Allowance(privileged=True))
    assert {task.node_id for task in placed(spec, strict, lenient)} == {"lenient"}
    assert "privileged not allowed" in placed(spec, strict)[0].status.err
    policies = NodePolicies([strict])
    assert "will wait for a node" in policies.warnings_of(spec)[0]
    assert policies.keys_to_skip(spec, None).keys == (), "a companion never runs without what it asks for"


def memory(gib: int, cpus: int = 0) -> Resources:
    return Resources(nano_cpus=cpus, memory_bytes=gib * GIB)


@pytest.mark.parametrize(
    ("companions", "expected"),
    [
        ([a_sidecar("a", reserves=memory(1)), a_sidecar("b", reserves=memory(4))], memory(7)),
        ([an_init_container("a", reserves=memory(1)), an_init_container("b", reserves=memory(1))], memory(2)),
        ([an_init_container(reserves=memory(5)), a_sidecar(reserves=memory(1))], memory(5)),
        ([a_sidecar(reserves=memory(1)), an_init_container(reserves=memory(5))], memory(6)),
        ([an_init_container(reserves=memory(1, cpus=9)), a_sidecar(reserves=memory(1, cpus=1))], memory(3, cpus=9)),
    ],
)
def test_a_task_reserves_the_most_that_runs_at_one_time(companions: list[Companion], expected: Resources) -> None:
    spec = with_companions(*companions, spec=a_service_spec(reserve_memory_bytes=2 * GIB))
    assert reservations_of(spec.task_template) == expected


def test_the_reservations_of_sidecars_fill_a_node() -> None:
    tasks = placed(with_companions(a_sidecar(reserves=memory(2))), node("n", resources=memory(5)))
    assert [task.node_id for task in tasks] == ["n", "n", "", ""]
    assert "insufficient resources" in tasks[-1].status.err


def test_containers_that_run_together_get_different_gpus() -> None:
    one_gpu = Confinement(device_requests=(DeviceRequest(count=1),))
    companions = a_sidecar(confinement=one_gpu), an_init_container(confinement=one_gpu)
    spec = with_companions(*companions, spec=container(confinement=one_gpu)(a_service_spec()))
    assert "container shipper: each task requests 1 GPUs" in str(list(task_problems(spec.task_template)))
    template = with_gpus_reserved(spec.task_template)
    assert not any(task_problems(template))
    gpus = Resources(generic=tuple(GenericResource(GPU, name=name) for name in "abc"))
    first, second = placed(
        replace(spec, task_template=template), node("n", resources=gpus, allowance=Allowance(gpus=True)), count=2
    )
    assert (first.node_id, second.node_id) == ("n", "")
    shares = units_by_container(template, first.assigned_generic)
    assert [[unit.name for unit in share] for share in shares] == [["b"], ["a"], ["b"]]


def test_a_slot_returns_to_the_volume_of_its_sidecar() -> None:
    spec = with_companions(a_sidecar(mounts=(Mount(MountType.VOLUME, "data", "/data"),)))
    location = a_location("data", "z", service=spec.name)
    assert placed(spec, node("a"), node("z"), location, count=1)[0].node_id == "z"
    assert placed(with_companions(a_sidecar()), node("a"), node("z"), count=1)[0].node_id == "a"


def test_an_exclusive_mount_of_a_sidecar_has_one_writer_for_each_node() -> None:
    spec = with_companions(a_sidecar(mounts=(Mount(MountType.BIND, "/srv", "/data", exclusive=True),)))
    assert sorted(task.node_id for task in placed(spec, node("a"), node("b"), count=3)) == ["", "a", "b"]


def test_a_volume_that_two_companions_write_is_warned_of_once() -> None:
    mounts = (Mount(MountType.VOLUME, "data", "/data"),)
    spec = with_companions(an_init_container(mounts=mounts), a_sidecar(mounts=mounts), spec=a_service_spec(replicas=2))
    (warning,) = volume_warnings(Snapshot.of(CLUSTER, node("n")), [spec])
    assert "write volume data at the same time" in warning


def test_a_task_volume_is_no_storage_that_tasks_share() -> None:
    spec = container(mounts=(Mount(MountType.TASK, "logs", "/logs"),))(a_service_spec())
    assert (has_writable_mount(spec.task_template), required_paths(spec)) == (False, ())


def test_the_paths_of_a_companion_are_checked_once() -> None:
    mounts, devices = (Mount(MountType.BIND, "/srv", "/data"),), Confinement(devices=(Device("/dev/fuse"),))
    spec = with_companions(a_sidecar(mounts=mounts, confinement=devices), an_init_container(mounts=mounts))
    assert [need.paths for need in required_paths(spec)] == [("/srv",), ("/dev/fuse",)]


def test_an_autoscaling_percentage_is_of_the_containers_that_keep_running() -> None:
    companions = a_sidecar(reserves=Resources(10**9)), an_init_container(reserves=Resources(9 * 10**9))
    autoscale = Autoscale(max_replicas=3, cpu_percent=50)
    spec = with_companions(*companions, spec=replace(a_service_spec(reserve_cpus=1), autoscale=autoscale))
    assert target_nano_cpus(autoscale, replica_resources(spec.task_template)) == 10**9
    assert not any(autoscale_problems(moved_to_sidecar(spec), replicas_max=9))


# -- secrets and configs


def uses(*references: SecretReference) -> ServiceSpec:
    return with_companions(a_sidecar(secrets=references), spec=WEB)


async def running(*specs: object) -> AccessApi:
    """Deploy a stack, and give its service a task on the node `n`."""
    api = await AccessApi.start()
    await api.deploy("shop", *specs)
    await api.writer.write((Create(node("n")), Create(a_task(service=api.service("shop_web"), node="n"))))
    return api


def delivered(api: AccessApi) -> list[str]:
    needs = assignments_of(api.store.view, "n").needs
    return sorted(need.content.spec.name for need in needs.values() if need.kind == "payload")


async def test_what_only_a_companion_uses_is_resolved_delivered_and_kept() -> None:
    sidecar = a_sidecar(secrets=(SecretReference(secret_name="shop_key", variable="KEY"),))
    init = an_init_container(configs=(ConfigReference(config_name="shop_conf"),))
    spec = with_companions(init, sidecar, spec=WEB)
    api = await running(spec, KEY, ConfigSpec("shop_conf", label_of("shop"), b"content"))
    assert delivered(api) == ["shop_conf", "shop_key"]
    assert [prune_payloads(api.store.view, kind, everything=True)[1] for kind in ("secret", "config")] == [(), ()]
    with pytest.raises(FailedPrecondition, match="in use by the following services: shop_web") as caught:
        await api.control.RemoveSecret(pb.RemoveSecretRequest(id="shop_key"), None)
    assert "stack file" in caught.value.remedy
    with pytest.raises(NotFound, match="uses secret typo"):
        await api.update(uses(SecretReference(secret_name="typo")))


@pytest.mark.parametrize(
    ("reference", "is_in_place"),
    [
        (SecretReference(secret_name="shop_key"), False),
        (SecretReference(secret_name="shop_key", variable="KEY"), False),
        (SecretReference(secret_name="shop_key", file=FileTarget("/keys/key", in_place=True)), True),
    ],
)
async def test_a_rotation_reaches_a_sidecar(reference: SecretReference, is_in_place: bool) -> None:
    api = await running(uses(reference), KEY)
    before = assignments_of(api.store.view, "n")
    await api.rotate("shop_key")
    service = api.service("shop_web")
    (rotated,) = secrets_of(service.spec.task_template)
    assert (rotated.secret_name, rotated.variable) == ("shop_key.2", reference.variable)
    assert rotated.file == FileTarget() if reference.variable else rotated.path == reference.path
    assert differs_only_in_placement(before.tasks["t1"].revision, service) is is_in_place
    assert delivered(api) == ["shop_key.2" if is_in_place else "shop_key"]
    assert assignments_of(api.store.view, "n", sent=before).tasks["t1"].in_place == (rotated.secret_id,) * is_in_place
    response = await api.deploy("shop", uses(reference), replace(KEY, data=b"new"))
    assert {change.action for change in response.changes} == {"unchanged"}


async def test_paths_collide_only_between_the_files_of_one_container() -> None:
    file, variable = SecretReference(secret_name="shop_key"), SecretReference(secret_name="shop_key", variable="A")
    api = await running(container(secrets=(file,))(uses(file, variable, replace(variable, variable="B"))), KEY)
    over_it = (Mount(MountType.TASK, "scratch", "/run/secrets/shop_key"),)
    with pytest.raises(InvalidArgument, match="container shipper: /run/secrets/shop_key is the target of two"):
        await api.update(with_companions(a_sidecar(secrets=(file,), mounts=over_it), spec=WEB))


async def test_a_stack_rollback_restores_companions_and_their_secrets() -> None:
    api = await running(uses(SecretReference(secret_name="shop_key", variable="KEY")), KEY)
    before = api.service("shop_web").spec
    await api.deploy("shop", WEB, KEY)
    await api.control.RollbackStack(pb.RollbackStackRequest(name="shop"), None)
    assert api.service("shop_web").spec == before


# -- images


def with_task(service: Service) -> Snapshot:
    return Snapshot.of(CLUSTER, node("n"), service, a_revision(service), a_task(service=service, node="n"))


def test_each_image_gets_the_login_of_its_own_registry() -> None:
    companions = a_sidecar(image="b.test/shipper:1"), an_init_container(image="c.test/migrate:1")
    snapshot = with_task(a_service(spec=with_companions(*companions, spec=a_service_spec(image="a.test/web:1"))))
    logins = {"a.test": password_login("a", "1"), "b.test": password_login("b", "2")}
    snapshot = snapshot.with_changes(with_service_logins(snapshot, Plan(), ["web"], logins, now=1).changes, version=2)
    assert {need.id: need.content for need in assignments_of(snapshot, "n").needs.values()} == {
        "a.test/web:1": (logins["a.test"],),
        "b.test/shipper:1": (logins["b.test"],),
    }
    assert with_service_logins(snapshot, Plan(), ["web"], logins, now=2).changes == ()


def test_a_node_retains_the_images_of_companions_also_for_a_rollback() -> None:
    previous = with_companions(a_sidecar(image="b.test/shipper:0"))
    snapshot = with_task(replace(a_service(spec=with_companions(a_sidecar())), previous_spec=previous))
    needs = image_needs(snapshot, "n", assignments_of(snapshot, "n").tasks.values())
    assert {SIDECAR_IMAGE, "b.test/shipper:0"} <= {need.reference for need in needs.values() if need.why}


def test_the_cluster_image_of_a_companion_is_in_use_and_visible_to_its_stack() -> None:
    image = ClusterImage(f"shipper:1@{DIGEST}", name="shipper:1", digest=DIGEST)
    snapshot = Snapshot.of(CLUSTER, image, a_service(spec=with_companions(a_sidecar(image=image.id), spec=WEB)))
    with pytest.raises(FailedPrecondition, match="service shop_web needs shipper:1"):
        remove_images(snapshot, "shipper:1")
    assert list(view_of(snapshot, rights_of(User("alice", spec=SHOP_OPERATOR))).all(ClusterImage)) == [image]


# -- entering a container


def test_a_stream_is_described_by_the_container_that_it_enters() -> None:
    snapshot = with_task(a_service(spec=with_companions(a_sidecar(tty=True))))
    chosen = [_describe(snapshot, snapshot.task("t1"), name) for name in ("", "main", "shipper")]
    assert [(each.container, each.tty) for each in chosen] == [("", False), ("", False), ("shipper", True)]
    with pytest.raises(InvalidArgument, match=r"task web\.1 has no container typo"):
        _describe(snapshot, snapshot.task("t1"), "typo")


# -- what is shown of a change


def test_differences_and_the_audit_log_name_the_container_and_quote_no_value() -> None:
    def spec(value: str, *others: Companion) -> ServiceSpec:
        probe = HealthConfig(("HTTP", "80/"), headers=(f"Token: {value}",))
        return with_companions(a_sidecar(env=(f"A={value}",), readiness=probe), *others)

    assert differences(spec("one", a_sidecar("old")), spec("two", an_init_container(env=("B=three",)))) == (
        "task_template.companions: old removed",
        "task_template.companions.shipper.container_spec.env: A changed",
        "task_template.companions.shipper.container_spec.readiness.headers: Token changed",
        f"task_template.companions: migrate added (init, {SIDECAR_IMAGE})",
    )
    swapped = with_companions(a_sidecar("a"), a_sidecar("b")), with_companions(a_sidecar("b"), a_sidecar("a"))
    assert differences(*swapped) == ("task_template.companions: a, b -> b, a",)
    operation = describe_write(Snapshot.of(a_service(spec=spec("one"))), [Update(a_service(spec=spec("two")))], "")
    assert operation.fields == ("companions.shipper.env", "companions.shipper.readiness.headers")
