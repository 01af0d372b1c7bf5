"""The rules for an operator's changes to services, one case at a time. test_operators.py calls them through the API."""

from typing import Any

import pytest
from lib.managers.access_api import in_stack, label_of
from lib.specs.builders import a_node, a_revision, a_service, a_task
from lib.specs.elevated import ELEVATED, container, port, template, volume
from msgspec.structs import replace

from pyswarm.common.specs.compose_labels import NAME_LABEL, SERVICE_LABEL
from pyswarm.manager.api.access.checks import check_may_write_volume
from pyswarm.manager.api.access.relay import check_kept_files_permitted
from pyswarm.manager.api.access.rights import UNRESTRICTED, Rights
from pyswarm.manager.api.access.scope import Scope
from pyswarm.manager.api.access.services import ServiceRules
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import PermissionDenied
from pyswarm.proto.model.networks import NetworkReference
from pyswarm.proto.model.objects import (
    STACK_LABEL,
    AsSent,
    Secret,
    UpdateStatus,
)
from pyswarm.proto.model.spec import (
    OneOff,
    SecretReference,
    SecretSpec,
    UpdateConfig,
)
from pyswarm.proto.model.states import FailureAction, Role, TaskState, UpdateState
from pyswarm.proto.model.users import UserRole
from pyswarm.proto.model.volumes import ClusterVolume, ManagedVolume, VolumeOwner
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
