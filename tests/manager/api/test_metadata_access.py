"""The managers tell each task's node whether it may reach the metadata service, and an upgrade cuts nobody off."""

import pytest
from lib.managers.access_api import OPERATOR, AccessApi, in_stack, stack_request
from lib.managers.migration import migrated
from lib.specs.builders import a_task
from msgspec.structs import replace

from pyswarm.common.specs.metadata_access import METADATA_LABEL
from pyswarm.manager.core.dispatcher.assignments import assignments_of, difference
from pyswarm.manager.core.dispatcher.resume import digests_of
from pyswarm.manager.core.operations.renewals import recreated
from pyswarm.manager.features.alerts.predicates.deferred_defaults import deferred_default_alerts
from pyswarm.manager.store.changes import Create, Update
from pyswarm.manager.store.formats import PREVIOUS_FORMAT
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import InvalidArgument, PermissionDenied
from pyswarm.proto.model.networks import MetadataAccess
from pyswarm.proto.model.spec import ServiceSpec, map_containers


def web(label: str = "", *, on_container: bool = False, replicas: int = 1) -> ServiceSpec:
    spec, labels = in_stack("shop_web", replicas=replicas), {METADATA_LABEL: label} if label else {}
    if on_container:
        return replace(spec, task_template=map_containers(spec.task_template, lambda c: replace(c, labels=labels)))
    return replace(spec, labels={**spec.labels, **labels})


async def running(spec: ServiceSpec) -> AccessApi:
    api = await AccessApi.start()
    await api.deploy("shop", spec)
    await api.writer.write((Create(a_task(service=api.service("shop_web"), node="n1", version=0)),))
    return api


def in_previous_format(snapshot: Snapshot) -> Snapshot:
    cluster = replace(snapshot.cluster, format=PREVIOUS_FORMAT)
    return snapshot.with_changes([Update(cluster)], version=snapshot.version + 1)


async def upgraded() -> AccessApi:
    api = await running(web())
    (converted,) = migrated(in_previous_format(api.store.view)).services()
    await api.writer.write((Update(replace(converted, version=api.service("shop_web").version)),))
    return api


def access(snapshot: Snapshot) -> MetadataAccess:
    (assigned,) = assignments_of(snapshot, "n1").tasks.values()
    return assigned.metadata_access


def remedies(api: AccessApi) -> list[str]:
    return [alert.remedy for alert in deferred_default_alerts(api.store.view, 0) if alert]


@pytest.mark.parametrize("on_container", [False, True])
async def test_only_an_admins_label_gives_a_new_service_access(on_container: bool) -> None:
    assert access((await running(web())).store.view) is MetadataAccess.DENIED
    assert access((await running(web("true", on_container=on_container))).store.view) is MetadataAccess.ALLOWED

    api = await running(web())
    with pytest.raises(InvalidArgument, match=r"invalid value 'yes' of the label com\.pyswarm\.metadata-access"):
        await api.update(web("yes", on_container=on_container))
    api.act_as(OPERATOR)
    with pytest.raises(PermissionDenied, match="the node's cloud credentials"):
        await api.update(web("true", on_container=on_container))


async def test_a_change_of_the_label_is_sent_for_the_running_task() -> None:
    api = await running(web())
    nothing, sent = assignments_of(api.store.view, "n2"), assignments_of(api.store.view, "n1")
    await api.update(web("true"))

    changed = difference(sent, assignments_of(api.store.view, "n1", sent=sent))
    assert [assigned.metadata_access for assigned in changed.update] == [MetadataAccess.ALLOWED]
    assert digests_of(changed) != digests_of(difference(nothing, sent))


async def test_a_service_keeps_its_access_while_the_managers_are_being_upgraded() -> None:
    assert access(in_previous_format((await running(web())).store.view)) is MetadataAccess.KEPT


async def test_an_existing_service_keeps_its_access_until_a_deploy_whose_plan_says_so() -> None:
    api = await upgraded()
    await api.update(web(replicas=2))
    assert access(api.store.view) is MetadataAccess.KEPT

    plan = await api.control.PlanStack(stack_request("shop", web()), None)
    assert "cannot reach a cloud's metadata service" in plan.services[0].new_defaults[0]
    await api.deploy("shop", web())
    assert (access(api.store.view), remedies(api)) == (MetadataAccess.DENIED, [])


async def test_restarting_or_recreating_the_service_of_a_stack_is_no_deploy() -> None:
    api = await upgraded()
    await api.update(web(), restart=True)
    await api.update(recreated(web()))
    assert api.service("shop_web").spec_version == 3
    assert access(api.store.view) is MetadataAccess.KEPT


async def test_the_alerts_command_closes_it() -> None:
    api = await upgraded()
    assert f"`pyswarm service update --label-add {METADATA_LABEL}=false shop_web`" in remedies(api)[0]
    api.act_as(OPERATOR)
    await api.update(web("false"))
    assert (access(api.store.view), remedies(api)) == (MetadataAccess.DENIED, [])
