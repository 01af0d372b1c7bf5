"""The rules for an operator's changes to services, one case at a time. test_operators.py calls them through the API."""

from contextlib import nullcontext
from typing import Any

import pytest
from lib.managers.access_api import in_stack, label_of
from lib.specs.builders import a_cluster, a_network, a_node, a_port, a_revision, a_service, a_task
from lib.specs.elevated import ELEVATED, container, port, template, volume
from msgspec.structs import replace

from pyswarm.common.specs.compose_labels import NAME_LABEL, SERVICE_LABEL
from pyswarm.manager.api.access.checks import (
    check_may_compare,
    check_may_write_volume,
    check_request,
)
from pyswarm.manager.api.access.relay import check_kept_files_permitted
from pyswarm.manager.api.access.rights import UNRESTRICTED, Rights
from pyswarm.manager.api.access.scope import Scope
from pyswarm.manager.api.access.services import ServiceRules
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import PermissionDenied
from pyswarm.proto.model.networks import NetworkReference, NetworkSpec
from pyswarm.proto.model.objects import (
    STACK_LABEL,
    AsSent,
    Config,
    Secret,
    UpdateStatus,
)
from pyswarm.proto.model.releases import Stack
from pyswarm.proto.model.spec import (
    ClusterSpec,
    ConfigReference,
    ConfigSpec,
    OneOff,
    SecretReference,
    SecretSpec,
    UpdateConfig,
)
from pyswarm.proto.model.states import FailureAction, NodeState, Role, TaskState, UpdateState
from pyswarm.proto.model.users import UserRole
from pyswarm.proto.model.volumes import (
    ClusterVolume,
    ManagedVolume,
    OperationVolume,
    VolumeOperation,
    VolumeOwner,
)
from pyswarm.proto.paths import LAYERS_PORT
from pyswarm.proto.v1.runtime_pb2 import KeptFilesRequest

SCOPED, UNSCOPED = Rights(UserRole.OPERATOR, Scope(("shop",), ("shared",))), Rights(UserRole.OPERATOR)
WEB = in_stack("shop_web")
privileged = ELEVATED["Confinement.privileged"]
AGENT = a_service("agent", spec=privileged(in_stack("shop_agent")))


def refusals(old: Any, new: Any, *others: Any, rights: Rights = SCOPED) -> str:
    snapshot = Snapshot.of(*filter(None, (old, *others)))
    return "; ".join(refusal.message for refusal in ServiceRules(rights, snapshot).write_refusals(old, new))


def test_request_fields_that_an_admin_has_stored_may_stay_but_not_change() -> None:
    old = replace(a_service(spec=WEB), as_sent=AsSent(kept=b"admin"))
    assert refusals(old, old) == ""
    for before in (old, None):
        assert "storing request fields" in refusals(before, replace(old, as_sent=AsSent(kept=b"operator")))


@pytest.mark.parametrize(
    ("affinity", "is_allowed"),
    [
        ("service!=shop_db", True),
        ("service!=blog_db", False),
        ("service==blog_db", False),
        (f"service.labels.{STACK_LABEL}!=shop", True),
        (f"service.labels.{STACK_LABEL}==blog", False),
        ("service.labels.tier==db", True),
        ("service.labels.tier!=db", False),
    ],
)
def test_an_affinity_may_not_name_or_repel_other_stacks(affinity: str, is_allowed: bool) -> None:
    assert (refusals(None, a_service(spec=in_stack("shop_web", affinities=(affinity,)))) == "") == is_allowed


@pytest.mark.parametrize(
    ("name", "is_allowed"), [("shared", True), ("shop_net", True), ("bridge", True), ("other", False)]
)
def test_a_missing_network_is_judged_by_its_name(name: str, is_allowed: bool) -> None:
    spec = template(networks=(NetworkReference(network_name=name),))(WEB)
    assert (refusals(None, a_service(spec=spec)) == "") == is_allowed


@pytest.mark.parametrize(("name", "stack", "is_allowed"), [("legacy", "shop", True), ("shop_key", "blog", False)])
def test_an_existing_secret_is_judged_by_its_label(name: str, stack: str, is_allowed: bool) -> None:
    spec = container(secrets=(SecretReference(secret_name=name),))(WEB)
    secret = Secret("s1", spec=SecretSpec(name, label_of(stack)))
    assert (refusals(None, a_service(spec=spec), secret) == "") == is_allowed


def test_a_container_name_is_refused_only_if_it_is_new_and_another_stack_has_it() -> None:
    def named(service: str, name: str = "shop-db", **fields: Any) -> Any:
        return a_service(
            service, spec=container(labels={NAME_LABEL: name, SERVICE_LABEL: "db"}, **fields)(in_stack(service))
        )

    assert "in use outside your stacks" in refusals(None, named("shop_web"), named("blog_db"))
    assert refusals(None, named("shop_web"), named("shop_db")) == ""
    assert refusals(named("shop_web"), named("shop_web", env=("A=1",)), named("blog_db")) == ""
    assert refusals(None, a_service(spec=template(one_off=OneOff())(named("shop_run", "postgres").spec))) == ""


@pytest.mark.parametrize(("spec_version", "is_restricted"), [(1, True), (2, False)])
def test_only_a_task_of_the_elevated_revision_restricts_its_service(spec_version: int, is_restricted: bool) -> None:
    service = a_service("agent", spec=in_stack("shop_agent"), spec_version=2)
    others = (a_node(), a_revision(AGENT), a_task(service=service, node="n1", spec_version=spec_version))
    assert (
        bool(refusals(service, replace(service, spec=container(env=("A=1",))(service.spec)), *others)) == is_restricted
    )


@pytest.mark.parametrize(
    ("action", "state", "previous", "is_refused"),
    [
        (FailureAction.ROLLBACK, UpdateState.UPDATING, privileged(WEB), True),
        (FailureAction.PAUSE, UpdateState.UPDATING, privileged(WEB), False),
        (FailureAction.ROLLBACK, UpdateState.COMPLETED, privileged(WEB), False),
        (FailureAction.ROLLBACK, UpdateState.UPDATING, None, False),
    ],
)
def test_only_an_update_that_may_roll_back_to_an_elevated_spec_is_refused(action, state, previous, is_refused) -> None:
    spec = replace(WEB, update_config=UpdateConfig(failure_action=action))
    service = replace(a_service(spec=spec), previous_spec=previous, update_status=UpdateStatus(state))
    assert bool(refusals(service, service)) == is_refused


def test_an_elevated_global_service_can_be_restarted_but_not_stopped_or_made_replicated() -> None:
    running = a_service(spec=privileged(in_stack("shop_agent", is_global=True)))
    stopped = replace(running, is_stopped=True)
    assert (refusals(running, running), refusals(stopped, stopped)) == ("", "")
    assert refusals(running, stopped)
    assert refusals(running, replace(running, spec=AGENT.spec))


def test_the_port_of_synchronous_standbys_is_free_while_no_volume_has_one() -> None:
    volumes = (ManagedVolume("local"), ManagedVolume("pool", cluster=ClusterVolume()))
    joining = replace(a_node(role=Role.MANAGER), manager_status=None)
    assert refusals(None, a_service(spec=port(LAYERS_PORT, "udp")(WEB)), joining, *volumes, rights=UNSCOPED) == ""


@pytest.mark.parametrize(("state", "is_refused"), [(TaskState.RUNNING, True), (TaskState.SHUTDOWN, False)])
def test_a_removed_elevated_service_keeps_its_volume_only_while_a_task_may_run(state, is_refused: bool) -> None:
    removed = a_service("agent", spec=volume("shop_data")(AGENT.spec))
    others = (a_node(), a_revision(removed), a_task(service=removed, node="n1", state=state))
    assert bool(refusals(None, a_service(spec=volume("shop_data")(WEB)), *others, rights=UNSCOPED)) == is_refused


def test_an_admin_may_write_the_volume_of_an_elevated_service() -> None:
    snapshot = Snapshot.of(a_service(spec=volume("shop_data")(AGENT.spec)))
    check_may_write_volume(UNRESTRICTED, snapshot, "shop_data")
    with pytest.raises(PermissionDenied):
        check_may_write_volume(UNSCOPED, snapshot, "shop_data")


def test_a_name_with_a_placeholder_is_refused_only_for_the_foreign_volumes_that_it_can_match() -> None:
    service = a_service(spec=volume("shop_data-{{.Task.Slot}}")(WEB))
    assert refusals(None, service, VolumeOwner("shop_log", stack="blog")) == ""
    assert "does not belong to your stacks" in refusals(None, service, VolumeOwner("shop_data-1", stack="blog"))


def test_another_stacks_earlier_mount_does_not_keep_a_volume_from_its_owner() -> None:
    backup = replace(a_service("backup", spec=in_stack("ops_backup")), previous_spec=volume()(in_stack("ops_backup")))
    assert refusals(None, a_service(spec=volume()(WEB)), backup, VolumeOwner("shop_data", stack="shop")) == ""


def test_the_kept_files_of_an_elevated_service_need_an_admin() -> None:
    snapshot = Snapshot.of(AGENT, a_service(spec=WEB))
    check_kept_files_permitted(SCOPED, snapshot, KeptFilesRequest(service="shop_web"))
    check_kept_files_permitted(UNRESTRICTED, snapshot, KeptFilesRequest(service="shop_agent"))
    with pytest.raises(PermissionDenied, match="only an admin"):
        check_kept_files_permitted(SCOPED, snapshot, KeptFilesRequest(service="shop_agent"))


KEY, CONFIG = (
    Secret("s1", spec=SecretSpec("shop_key", label_of("shop"))),
    Config("c1", spec=ConfigSpec("shop_conf", label_of("shop"))),
)
with_payloads = container(secrets=(SecretReference("s1", "shop_key"),), configs=(ConfigReference("c1", "shop_conf"),))
USER = a_service(spec=with_payloads(WEB))


@pytest.mark.parametrize("payload", [KEY, CONFIG])
@pytest.mark.parametrize(
    ("holder", "is_refused"),
    [
        (USER, False),
        (replace(USER, ports=(a_port(80),)), True),
        (replace(USER, previous_spec=privileged(USER.spec)), True),
        (Stack("shop", replaced_payloads=("s1", "c1")), False),
    ],
)
def test_a_payload_is_protected_by_any_restricted_spec_that_may_get_it(
    payload: Any, holder: Any, is_refused: bool
) -> None:
    assert any(ServiceRules(SCOPED, Snapshot.of(KEY, CONFIG, holder)).payload_refusals(payload)) == is_refused


@pytest.mark.parametrize(
    ("edit", "is_allowed"),
    [
        (container(secrets=(SecretReference("foreign", "shop_key"),)), False),
        (container(configs=(ConfigReference("foreign", "shop_conf"),)), False),
        (container(configs=(ConfigReference(config_name="legacy"),)), True),
        (template(networks=(NetworkReference("shop_net", "shop_net"),)), False),
    ],
)
def test_a_reference_is_judged_by_the_object_that_it_selects(edit: Any, is_allowed: bool) -> None:
    foreign = Secret("foreign", spec=SecretSpec("a")), Config("foreign", spec=ConfigSpec("a")), a_network("shop_net")
    own = Config("own", spec=ConfigSpec("legacy", label_of("shop")))
    assert (refusals(None, a_service(spec=edit(WEB)), *foreign, own) == "") == is_allowed


def test_an_unscoped_operator_takes_any_container_name_and_the_lowest_port() -> None:
    spec = port(1, "udp")(container(labels={NAME_LABEL: "postgres"})(WEB))
    assert refusals(None, a_service(spec=spec), a_cluster(spec=ClusterSpec(data_path_port=0)), rights=UNSCOPED) == ""


def test_a_task_of_an_earlier_plain_revision_restricts_nothing() -> None:
    service = a_service(spec=WEB, spec_version=2)
    others = (a_node(), a_revision(service, spec_version=1), a_task(service=service, node="n1", spec_version=1))
    assert refusals(service, replace(service, spec=container(env=("A=1",))(WEB)), *others) == ""


def test_an_elevated_service_can_be_restarted_although_that_may_roll_back() -> None:
    old = replace(AGENT, spec=replace(AGENT.spec, update_config=UpdateConfig(failure_action=FailureAction.ROLLBACK)))
    new = replace(old, spec=template(force_update=1)(old.spec), previous_spec=old.spec)
    assert refusals(old, replace(new, update_status=UpdateStatus(UpdateState.UPDATING))) == ""


def mounting(name: str, source: str = "shop_data", edit: Any = lambda spec: spec) -> Any:
    return a_service(name, spec=edit(volume(source)(in_stack(name))))


TEMPLATE = 'shop_{{printf "data"}}'
BLOGS_DATA = VolumeOwner("shop_data", stack="blog", guests=("ops_backup",))
ELEVATED_USER = mounting("shop_agent", edit=privileged)


@pytest.mark.parametrize(
    ("rights", "source", "others", "message"),
    [
        (SCOPED, TEMPLATE, [mounting("shop_db", TEMPLATE), BLOGS_DATA], "does not belong to your stacks"),
        (SCOPED, "shop_data", [ELEVATED_USER], "an elevated service uses"),
        (SCOPED, "shop_data", [mounting("ops_backup"), BLOGS_DATA], "a service outside your stacks uses"),
        (
            UNSCOPED,
            "shop_data",
            [ELEVATED_USER, replace(a_service("db"), previous_spec=mounting("db").spec)],
            "elevated",
        ),
        (
            UNSCOPED,
            "shop_data",
            [a_cluster(spec=ClusterSpec(data_path_port=7000)), mounting("db", edit=port(7000, "udp"))],
            "elevated",
        ),
        (UNSCOPED, "shop_data", [VolumeOperation("op", volumes=(OperationVolume(name="shop_data"),))], ""),
        (
            UNSCOPED,
            "shop_data",
            [a_node(state=NodeState.DOWN), a_revision(ELEVATED_USER), a_task(service=ELEVATED_USER, node="n1")],
            "",
        ),
    ],
)
def test_a_new_mount_is_refused_only_for_who_else_has_the_volume(rights, source: str, others, message: str) -> None:
    actual = refusals(None, mounting("shop_web", source), *others, rights=rights)
    assert message in actual if message else actual == ""


def test_a_mount_may_stay_after_a_stack_with_a_colliding_name_has_appeared() -> None:
    old = mounting("shop_web", "shop_x_data")
    assert "also belongs to another stack" in refusals(None, old, Stack("shop_x"))
    assert refusals(old, replace(old, spec=container(env=("A=1",))(old.spec)), Stack("shop_x")) == ""


@pytest.mark.parametrize(
    ("spec", "message"),
    [
        (SecretSpec("shop_taken", label_of("shop")), "taken outside your stacks"),
        (NetworkSpec("shop_new", labels=label_of("shop"), driver="macvlan"), "needs an admin"),
        (NetworkSpec("shop_net", labels=label_of("shop"), driver="macvlan"), ""),
    ],
)
def test_a_request_is_checked_only_for_what_is_new_to_the_scope(spec: Any, message: str) -> None:
    snapshot = Snapshot.of(Secret("s1", spec=SecretSpec("shop_taken")), a_network("shop_net", labels=label_of("shop")))
    with pytest.raises(PermissionDenied, match=message) if message else nullcontext():
        check_request(SCOPED, snapshot, [spec])


def test_a_secret_with_an_empty_stack_label_cannot_be_guessed_outside_a_deploy() -> None:
    secret = Secret("s1", spec=SecretSpec("key", {STACK_LABEL: ""}))
    with pytest.raises(PermissionDenied):
        check_may_compare(SCOPED, Snapshot.of(secret), [secret], stack="")
