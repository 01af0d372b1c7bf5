"""What an operator may do to elevated services and to what they use, to networks and to nodes."""

from typing import Any

import pytest
from lib.managers.access_api import OPERATOR, AccessApi, in_stack, label_of, spec_message
from lib.specs.builders import a_cluster, a_node, a_revision, a_service, a_task
from lib.specs.elevated import ELEVATED, container, port, template, volume
from msgspec.structs import replace

from pyswarm.engine.docker_json.docker_form import as_sent_of, docker_spec, spec_for_client
from pyswarm.manager.api.access.checks import authorize
from pyswarm.manager.api.access.rights import Rights
from pyswarm.manager.store.changes import Create, Delete, Update
from pyswarm.manager.store.kinds import KINDS
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.errors import PermissionDenied
from pyswarm.proto.model.confinement import Allowance
from pyswarm.proto.model.networks import NetworkSpec, Subnet
from pyswarm.proto.model.objects import VERSION_LABEL, VERSION_OF_LABEL, UpdateStatus
from pyswarm.proto.model.spec import (
    ClusterSpec,
    CronSchedule,
    GlobalMode,
    NodeSpec,
    ReplicatedJob,
    SecretReference,
    SecretSpec,
    ServiceMode,
    UpdateConfig,
)
from pyswarm.proto.model.states import Availability, FailureAction, Role, TaskState, UpdateState
from pyswarm.proto.model.users import UserRole
from pyswarm.proto.model.volumes import ClusterVolume, ManagedVolume, SyncDevice
from pyswarm.proto.v1 import control_pb2 as pb
from pyswarm.proto.v1 import runtime_pb2, types_pb2

privileged = ELEVATED["Confinement.privileged"]
with_key = container(secrets=(SecretReference(secret_name="shop_key"),))
KEY = SecretSpec("shop_key", label_of("shop"), b"content")
AGENT = privileged(with_key(in_stack("shop_agent")))


async def with_agent() -> AccessApi:
    api = await AccessApi.start()
    await api.deploy("shop", AGENT, in_stack("shop_web"), KEY)
    api.act_as(OPERATOR)
    return api


async def set_update_state(api: AccessApi, name: str, state: UpdateState) -> None:
    api.act_as(None)
    await api.writer.write((Update(replace(api.service(name), update_status=UpdateStatus(state))),))
    api.act_as(OPERATOR)


async def test_an_elevated_service_can_be_scaled_and_restarted() -> None:
    api = await with_agent()
    scaled = replace(AGENT, mode=in_stack("x", replicas=3).mode)
    await api.update(scaled)
    await api.update(template(force_update=1)(scaled))
    service = api.service("shop_agent")
    assert (service.spec.mode.replicated.replicas, service.spec_version) == (3, 2)


async def test_an_elevated_service_can_be_stopped_but_not_given_a_pulled_image() -> None:
    api = await with_agent()
    await api.update(AGENT, is_stopped=True)
    assert api.service("shop_agent").is_stopped
    pulled = [f"{AGENT.task_template.container_spec.image}@sha256:{'1' * 64}"]
    with pytest.raises(PermissionDenied):
        await api.update(AGENT, pulled_images=pulled)
    await api.update(in_stack("shop_web"), pulled_images=pulled)
    assert api.service("shop_web").pulled_images == tuple(pulled)


@pytest.mark.parametrize(
    "fields",
    [
        {"mode": ServiceMode(global_mode=GlobalMode())},
        {"mode": ServiceMode(replicated_job=ReplicatedJob()), "schedule": CronSchedule("0 3 * * *")},
    ],
)
async def test_an_elevated_service_that_cannot_be_scaled_away_cannot_be_stopped(fields: dict[str, Any]) -> None:
    api, spec = await AccessApi.start(), replace(AGENT, **fields)
    await api.deploy("shop", spec, KEY)
    api.act_as(OPERATOR)
    with pytest.raises(PermissionDenied):
        await api.update(spec, is_stopped=True)


async def test_a_stack_with_an_unchanged_elevated_service_can_be_deployed_and_rolled_back() -> None:
    api = await with_agent()
    response = await api.deploy("shop", AGENT, in_stack("shop_web", image="registry.lab:5000/web:2"), KEY)
    assert {change.name: change.action for change in response.changes} == {
        "shop_agent": "unchanged",
        "shop_web": "updated",
    }
    await api.control.RollbackStack(pb.RollbackStackRequest(name="shop"), None)


async def test_nothing_else_can_be_done_to_an_elevated_service() -> None:
    api = await with_agent()
    await set_update_state(api, "shop_agent", UpdateState.UPDATING)
    version, login = api.store.view.version, {"registry.lab:5000": runtime_pb2.RegistryLogin(password="dTpw")}
    for call in (
        lambda: api.update(container(image="registry.lab:5000/other:1")(AGENT)),
        lambda: api.update(container(env=("LD_PRELOAD=/x",))(AGENT)),
        lambda: api.update(container(confinement=None)(AGENT)),
        lambda: api.update(replace(AGENT, labels={})),
        lambda: api.update(AGENT, logins=login),
        lambda: api.update(AGENT, hold=pb.UPDATE_PAUSE),
        lambda: api.remove("shop_agent"),
        lambda: api.deploy("shop", in_stack("shop_web"), prune=True),
        lambda: api.control.RemoveStack(pb.RemoveStackRequest(name="shop"), None),
    ):
        with pytest.raises(PermissionDenied, match=r"shop_agent: confinement\.privileged: only an admin may change"):
            await call()
    assert api.store.view.version == version


async def test_an_elevated_service_cannot_be_reached_through_its_secrets() -> None:
    api = await with_agent()
    await api.create_secret("shop_other")
    as_version = {VERSION_OF_LABEL: "SHOP_key", VERSION_LABEL: "9"}
    for call in (
        lambda: api.rotate("shop_key"),
        lambda: api.create_secret("newer", as_version),
        lambda: api.control.UpdateSecret(pb.UpdateSecretRequest(id="shop_other", labels=as_version), None),
        lambda: api.control.UpdateSecret(pb.UpdateSecretRequest(id="shop_key", labels={}), None),
    ):
        with pytest.raises(PermissionDenied, match="service shop_agent uses it"):
            await call()
    await api.rotate("shop_other")


async def test_a_secret_that_a_rollback_would_give_to_an_elevated_service_cannot_be_replaced() -> None:
    api = await with_agent()
    api.act_as(None)
    await api.deploy("shop", in_stack("shop_web"), prune=True)
    api.act_as(OPERATOR)
    await api.create_secret("shop_unused")
    with pytest.raises(PermissionDenied, match="after a rollback"):
        await api.control.RemoveSecret(pb.RemoveSecretRequest(id="shop_key"), None)
    pruned = await api.control.PrunePayloads(pb.PrunePayloadsRequest(kind="secret", everything=True), None)
    assert list(pruned.names) == ["shop_unused"]
    assert api.store.view.secret_by_name("shop_key")


async def test_a_service_stays_elevated_until_no_elevated_task_runs_or_can_start() -> None:
    api = await with_agent()
    api.act_as(None)
    task = a_task(service=api.service("shop_agent"), node="n1", version=0)
    await api.writer.write((Create(task),))
    await api.update(in_stack("shop_agent"))
    changed = in_stack("shop_agent", image="registry.lab:5000/other:1")
    api.act_as(OPERATOR)
    with pytest.raises(PermissionDenied, match="in tasks that still run"):
        await api.update(changed)
    api.act_as(None)
    stored = api.store.view.task(task.id)
    await api.writer.write((Update(replace(stored, status=replace(task.status, state=TaskState.SHUTDOWN))),))
    api.act_as(OPERATOR)
    with pytest.raises(PermissionDenied, match="in a version that new tasks may still get"):
        await api.update(changed)
    api.act_as(None)
    await api.writer.write((Update(replace(api.service("shop_agent"), working_version=0)),))
    api.act_as(OPERATOR)
    await api.update(changed)


async def test_an_operator_cannot_arrange_an_automatic_rollback_to_an_elevated_spec() -> None:
    api = await with_agent()
    api.act_as(None)
    await api.update(in_stack("shop_agent"))
    await set_update_state(api, "shop_agent", UpdateState.UPDATING)
    rolling_back = in_stack("shop_agent", update=UpdateConfig(failure_action=FailureAction.ROLLBACK))
    with pytest.raises(PermissionDenied, match="may roll back automatically"):
        await api.update(rolling_back)
    await set_update_state(api, "shop_agent", UpdateState.COMPLETED)
    await api.update(rolling_back)
    assert api.service("shop_agent").previous_spec == in_stack("shop_agent")


@pytest.mark.parametrize(
    "source",
    ["shop_data", "{{.Service.Name}}", "shop_{{.Node.Hostname}}", '{{"shop_data"}}', "shop{{- print `_data` }}"],
)
async def test_the_volume_of_an_elevated_service_cannot_be_mounted_by_name(source: str) -> None:
    api = await AccessApi.start()
    await api.create(ELEVATED["VolumeSpec.options"](in_stack("shop_backup")))
    api.act_as(OPERATOR)
    with pytest.raises(PermissionDenied, match="mounts: an elevated service uses the volume"):
        await api.create(volume(source, read_only=True)(in_stack("shop_data")))
    await api.create(volume("shop_db-{{.Task.Slot}}")(in_stack("shop_db")))


async def test_a_volume_that_an_admin_has_shared_stays_usable_as_far_as_it_was_shared() -> None:
    api = await AccessApi.start()
    reader = volume(read_only=True)
    await api.deploy("shop", privileged(volume()(in_stack("shop_agent"))), reader(in_stack("shop_web")))
    api.act_as(OPERATOR)
    await api.update(reader(in_stack("shop_web", image="registry.lab:5000/web:2")))
    await api.create(reader(in_stack("shop_report")))
    with pytest.raises(PermissionDenied, match="an elevated service uses the volume"):
        await api.update(volume()(in_stack("shop_web", image="registry.lab:5000/web:2")))


async def test_the_ports_that_a_cluster_chose_for_itself_need_an_admin() -> None:
    api = await AccessApi.start()
    manager = a_node("m1", role=Role.MANAGER, version=0)
    manager = replace(manager, manager_status=replace(manager.manager_status, addr="192.0.2.9:4000", raft_port=4100))
    cluster = replace(api.store.view.cluster, spec=ClusterSpec(data_path_port=7789))
    await api.writer.write((Create(manager), Update(cluster)))
    api.act_as(OPERATOR)
    for edit in (port(4000), port(4001), port(4100), port(7789, "udp"), port(7790, "udp")):
        with pytest.raises(PermissionDenied, match="connections to the node itself"):
            await api.create(edit(in_stack("shop_web")))
    await api.create(port(7789)(in_stack("shop_web")))


async def test_the_port_of_synchronous_standbys_needs_an_admin_only_in_a_cluster_that_has_one() -> None:
    api = await AccessApi.start()
    api.act_as(OPERATOR)
    await api.create(port(7947, "udp")(in_stack("shop_web")))
    await api.remove("shop_web")
    api.act_as(None)
    record = ManagedVolume("v1", name="db", cluster=ClusterVolume(device=SyncDevice("d1")))
    await api.writer.write((Create(record),))
    api.act_as(OPERATOR)
    with pytest.raises(PermissionDenied, match="connections to the node itself"):
        await api.create(port(7947, "udp")(in_stack("shop_web")))


async def test_a_refused_write_in_a_stream_does_not_affect_the_others() -> None:
    api = await AccessApi.start()
    api.act_as(OPERATOR)
    specs = (in_stack("shop_a"), privileged(in_stack("shop_b")), in_stack("shop_c"))
    results = await api.write(
        *(pb.ClusterWrite(create_service=pb.CreateServiceRequest(spec=spec_message(spec))) for spec in specs)
    )
    assert [result.error.code for result in results] == ["", PermissionDenied.code, ""]
    assert sorted(service.spec.name for service in api.store.view.services()) == ["shop_a", "shop_c"]


async def test_rebalancing_leaves_elevated_services_alone() -> None:
    api = await AccessApi.start()
    await api.deploy("shop", privileged(in_stack("shop_agent", replicas=4)), in_stack("shop_web", replicas=4))
    tasks = [
        a_task(f"{name}{slot}", service=api.service(name), slot=slot, node="n1", version=0)
        for name in ("shop_agent", "shop_web")
        for slot in range(1, 5)
    ]
    node = a_node("n2", version=0)
    node = replace(node, description=replace(node.description, allowance=Allowance(privileged=True)))
    await api.writer.write([Create(each) for each in (node, *tasks)])
    api.act_as(OPERATOR)
    with pytest.raises(PermissionDenied, match="shop_agent"):
        await api.control.RebalanceServices(pb.RebalanceServicesRequest(ids=["shop_agent"]), None)
    response = await api.control.RebalanceServices(pb.RebalanceServicesRequest(), None)
    assert {move.name.partition(".")[0] for move in response.moves} == {"shop_web"}
    assert {task.service_id for task in api.store.view.tasks() if task.move} == {api.service("shop_web").id}


async def test_an_operator_changes_only_the_availability_of_a_node() -> None:
    api = await AccessApi.start()
    api.act_as(OPERATOR)

    async def update(**fields: object) -> None:
        spec = to_message(NodeSpec(**fields), types_pb2.NodeSpec)
        await api.control.UpdateNode(pb.UpdateNodeRequest(id="n1", spec=spec), None)

    for fields in ({"role": Role.MANAGER}, {"labels": {"zone": "a"}}, {"name": "other"}):
        with pytest.raises(PermissionDenied, match="node n1: an operator may change its availability"):
            await update(availability=Availability.DRAIN, **fields)
    await update(availability=Availability.DRAIN, drain_timeout_seconds=10.0)
    assert api.store.view.node("n1").spec.availability is Availability.DRAIN


async def test_networks_that_could_divert_a_nodes_traffic_need_an_admin() -> None:
    api = await AccessApi.start()
    api.act_as(OPERATOR)
    for fields, field in (
        ({"subnets": (Subnet("192.168.1.128/25"),)}, "subnets"),
        ({"subnets": (Subnet("203.0.113.0/24"),), "driver": "bridge"}, "subnets"),
        ({"options": {"com.docker.network.bridge.name": "eth0"}}, "options"),
        ({"ipam_options": {"a": "b"}}, "ipam_options"),
    ):
        with pytest.raises(PermissionDenied, match=f"network net: {field}: .* needs an admin"):
            await api.create_network(NetworkSpec("net", **fields))
    await api.create_network(NetworkSpec("net", options={"encrypted": ""}, subnets=(Subnet("172.28.0.0/16"),)))


async def test_a_stack_cannot_record_a_network_that_an_admins_rollback_would_create() -> None:
    api, public = await AccessApi.start(), (Subnet("203.0.113.0/24"),)
    await api.create_network(NetworkSpec("shop_public", subnets=public))
    api.act_as(OPERATOR)
    await api.deploy("shop", in_stack("shop_web"), NetworkSpec("shop_net"), NetworkSpec("shop_public", subnets=public))
    with pytest.raises(PermissionDenied, match="network shop_net: subnets"):
        await api.deploy("shop", in_stack("shop_web"), NetworkSpec("shop_net", subnets=public))


async def test_an_operator_cannot_plant_settings_in_what_dockers_clients_read_and_send_back() -> None:
    api, spec = await AccessApi.start(), in_stack("shop_web")
    document = docker_spec(spec)
    document["TaskTemplate"]["ContainerSpec"]["CapabilityAdd"] = ["CAP_SYS_ADMIN"]
    planted = as_sent_of(document, spec)
    assert "CAP_SYS_ADMIN" in str(spec_for_client(spec, planted))
    api.act_as(OPERATOR)
    request = pb.CreateServiceRequest(spec=spec_message(spec), as_sent=to_message(planted, types_pb2.AsSent))
    await api.control.CreateService(request, None)
    service = api.service("shop_web")
    assert service.as_sent == replace(planted, kept=b"")
    with pytest.raises(PermissionDenied, match="as_sent"):
        await api.writer.write((Update(replace(service, as_sent=planted)),))


def test_changes_without_a_rule_are_refused() -> None:
    allowed = {"service", "secret", "config", "network", "stack", "release", "copy"}
    operator, viewer = Rights(UserRole.OPERATOR), Rights(UserRole.VIEWER)
    for kind in KINDS:
        subject = kind.record("id", version=1)
        for snapshot, change in ((Snapshot(), Create(subject)), (Snapshot.of(subject), Delete(kind.name, "id", 1))):
            # Removing a stack's volume drops its records.
            is_forgotten = kind.name in ("location", "volume") and isinstance(change, Delete)
            for rights in (viewer,) if kind.name in allowed or is_forgotten else (viewer, operator):
                with pytest.raises(PermissionDenied):
                    authorize(rights, snapshot, (change,))


def test_tasks_revisions_and_the_cluster_cannot_be_written_directly() -> None:
    service, task, cluster = a_service("web"), a_task(), a_cluster()
    elevated_revision = a_revision(replace(service, spec=privileged(service.spec)), version=0)
    for changes in (
        (Update(replace(task, spec_version=2)),),
        (Update(service), Create(elevated_revision)),
        (Update(replace(cluster, unlock_key=b"key")),),
    ):
        with pytest.raises(PermissionDenied, match="needs an admin"):
            authorize(Rights(UserRole.OPERATOR), Snapshot.of(service, task, cluster), changes)
