"""Who may read, lock and change a stack's releases, and which clients are refused."""

import asyncio

import pytest
from lib.managers.access_api import OPERATOR, SHOP_OPERATOR, AccessApi, in_stack, stack_request
from lib.managers.features import released_stack
from lib.worlds.release_world import with_container
from msgspec.structs import replace

from pyswarm.common.entropy import SYSTEM_ENTROPY
from pyswarm.common.rules.releases import describe_hand_changes
from pyswarm.manager.api.access.stack_locks import check_stack_locks
from pyswarm.manager.core.operations.cluster_images import is_cluster_only
from pyswarm.manager.core.releases.hand_changes import HISTORY_ENTRIES_MAX
from pyswarm.manager.features.releases.progress_board import ProgressBoard
from pyswarm.manager.features.releases.servicer import ReleasesServicer
from pyswarm.manager.store.batch import EntryTooLarge
from pyswarm.manager.store.changes import Create, Update
from pyswarm.proto.codec.messages import from_message
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, NotFound, PermissionDenied
from pyswarm.proto.model.objects import ClusterImage, UpdateStatus
from pyswarm.proto.model.releases import ReleaseStatus
from pyswarm.proto.model.spec import Mount, ReplicatedMode, ServiceMode, ServiceSpec
from pyswarm.proto.model.states import MountType, UpdateState
from pyswarm.proto.model.users import UserRole
from pyswarm.proto.model.volumes import OperationKind, OperationVolume, VolumeOperation, VolumeOwner
from pyswarm.proto.v1 import control_pb2, types_pb2
from pyswarm.proto.v1 import releases_pb2 as pb

DIGEST = f"sha256:{1:064}"


def web(image: str = "registry.test/web:1"):
    return in_stack("shop_web", image=image)


def releases_of(api: AccessApi) -> ReleasesServicer:
    parts = {"store": api.store, "writer": api.writer, "consensus": api.consensus, "entropy": SYSTEM_ENTROPY}
    return ReleasesServicer(board=ProgressBoard(), **parts)


@pytest.fixture
async def api() -> AccessApi:
    api = await AccessApi.start()
    await api.deploy("shop", web())
    await api.deploy("shop", web("registry.test/web:2"))
    return api


async def test_the_history_names_the_user_and_the_commit_and_is_hidden_outside_the_scope(api: AccessApi) -> None:
    api.act_as(SHOP_OPERATOR)
    await api.deploy("shop", web("registry.test/web:3"), options={"commit": "0123abcd-dirty"})
    await api.update(replace(web("registry.test/web:3"), mode=ServiceMode(replicated=ReplicatedMode(2))))

    history = await releases_of(api).ListReleases(pb.ListReleasesRequest(stack="shop"), None)
    assert [(each.user, each.commit) for each in history.releases[1:]] == [("root", ""), ("alice", "0123abcd-dirty")]
    assert [(each.field, each.user) for each in history.changed_services[0].changes] == [
        ("mode.replicated.replicas", "alice")
    ]

    api.act_as(replace(SHOP_OPERATOR, stacks=("blog",)))
    with pytest.raises(NotFound):
        await releases_of(api).ListReleases(pb.ListReleasesRequest(stack="shop"), None)


@pytest.mark.parametrize("method", ["PlanPromoteStack", "PromoteStack"])
async def test_a_promotion_needs_both_stacks(api: AccessApi, method: str) -> None:
    (stack, release) = released_stack("staging", [in_stack("staging_web", image="registry.test/web:3")])
    await api.writer.write([Create(stack), Create(release)])
    request = control_pb2.PromoteStackRequest(name="shop", source="staging")

    for stacks in (("shop",), ("staging",)):
        api.act_as(replace(SHOP_OPERATOR, stacks=stacks))
        with pytest.raises(NotFound):
            await getattr(api.control, method)(request, None)
    api.act_as(replace(SHOP_OPERATOR, stacks=("shop", "staging")))
    assert "shop_web" in str(await getattr(api.control, method)(request, None))


async def test_a_lock_refuses_every_interface_and_lets_only_its_holder_repair(api: AccessApi) -> None:
    fixed, rollback = web("registry.test/web:fixed"), control_pb2.RollbackStackRequest(name="shop")
    api.act_as(SHOP_OPERATOR)
    await releases_of(api).LockStack(pb.LockStackRequest(stack="shop", reason="incident 7"), None)

    refused_for_all = [
        lambda: api.deploy("shop", fixed),
        lambda: api.control.PlanStack(stack_request("shop", fixed), None),
        lambda: api.update(fixed, as_sent=types_pb2.AsSent()),  # Docker's client
        lambda: api.create(in_stack("shop_new")),
        lambda: api.remove("shop_web"),
        lambda: api.control.RemoveStack(control_pb2.RemoveStackRequest(name="shop"), None),
    ]
    repairs = [lambda: api.update(fixed), lambda: api.control.RollbackStack(rollback, None)]
    for user, requests in ((OPERATOR, refused_for_all + repairs), (None, repairs), (SHOP_OPERATOR, refused_for_all)):
        api.act_as(user)
        for request in requests:
            with pytest.raises(FailedPrecondition, match=r"locked by alice at .*: incident 7"):
                await request()
    for request in repairs:
        await request()

    api.act_as(OPERATOR)
    await releases_of(api).UnlockStack(pb.UnlockStackRequest(stack="shop"), None)
    await api.deploy("shop", fixed)


async def test_only_the_holder_of_a_lock_may_replace_the_stacks_data(api: AccessApi) -> None:
    await api.writer.write([Create(VolumeOwner("shop_data", stack="shop"))])
    api.act_as(SHOP_OPERATOR)
    await releases_of(api).LockStack(pb.LockStackRequest(stack="shop", reason="incident 7"), None)

    def request(kind: OperationKind, volume: str, *, user: str) -> None:
        operation = VolumeOperation("o", kind=kind, volumes=(OperationVolume(name=volume),))
        check_stack_locks(api.store.view, [Create(operation)], user=user)

    with pytest.raises(FailedPrecondition, match=r"locked by alice at .*: incident 7"):
        request(OperationKind.RESTORE, "shop_data", user="root")
    request(OperationKind.RESTORE, "shop_data", user="alice")
    request(OperationKind.RESTORE, "blog_data", user="root")
    request(OperationKind.BACKUP, "shop_data", user="root")


async def test_a_viewers_diff_says_that_hidden_values_have_changed(api: AccessApi) -> None:
    for statement in ("create table", "drop column"):
        await api.deploy("shop", with_container(web(), args=(statement,)))

    api.act_as(replace(SHOP_OPERATOR, role=UserRole.VIEWER))
    diff = await releases_of(api).DiffReleases(pb.DiffReleasesRequest(stack="shop", old=3, new=4), None)
    assert [(each.name, list(each.differences)) for each in diff.objects] == [
        ("shop_web", ["values that are hidden from you: changed"])
    ]


async def test_the_point_of_a_removed_stack_is_refused_with_the_way_to_its_volumes(api: AccessApi) -> None:
    request = control_pb2.RollbackStackRequest(name="gone", with_data=True, point_id="p1")
    with pytest.raises(NotFound) as refusal:
        await api.control.PlanRollbackStack(request, None)
    assert "pyswarm volume history" in refusal.value.remedy


async def test_the_up_of_the_previous_release_is_refused_before_it_changes_anything(api: AccessApi) -> None:
    version, request = api.store.view.version, stack_request("shop", web("web:3"), is_staged_by_client=True)
    for method in (api.control.PlanStack, api.control.ApplyStack):
        with pytest.raises(FailedPrecondition, match="too old") as raised:
            await method(request, None)
        assert "Upgrade" in raised.value.remedy
    assert api.store.view.version == version


@pytest.mark.parametrize("options", [{"policy": "other"}, {"timeout_seconds": float("nan")}, {"commit": "\x1b[2J"}])
async def test_invalid_options_are_refused(api: AccessApi, options: dict[str, object]) -> None:
    with pytest.raises(InvalidArgument):
        await api.deploy("shop", web(), options=options)


async def test_a_stack_keeps_an_image_of_another_that_it_was_given(api: AccessApi) -> None:
    promoted, other = (f"staging_{key}:latest@{DIGEST}" for key in ("web", "admin"))
    images = (
        ClusterImage(id, name=id.partition("@")[0], digest=DIGEST, stack="staging", built_on="n1")
        for id in (promoted, other)
    )
    await api.writer.write([Create(image) for image in images])
    await api.deploy("shop", web(promoted))

    api.act_as(SHOP_OPERATOR)
    await api.update(replace(web(promoted), labels={**web().labels, "team": "a"}))
    await api.deploy("shop", web())
    await api.control.RollbackStack(control_pb2.RollbackStackRequest(name="shop", release=3), None)
    assert api.service("shop_web").spec.task_template.container_spec.image == promoted
    with pytest.raises(PermissionDenied, match="not found in your stacks"):
        await api.deploy("shop", web(other))


async def test_no_registry_is_asked_for_a_stacks_own_image_that_is_gone(api: AccessApi) -> None:
    assert is_cluster_only(api.store.view, f"shop_web:latest@{DIGEST}")
    assert not is_cluster_only(api.store.view, f"example/shop_web:latest@{DIGEST}")


async def test_only_an_operator_of_the_stack_aborts_its_release(api: AccessApi) -> None:
    request = pb.AbortReleaseRequest(stack="shop")
    api.act_as(replace(SHOP_OPERATOR, stacks=("blog",)))
    with pytest.raises(NotFound):
        await releases_of(api).AbortRelease(request, None)
    api.act_as(SHOP_OPERATOR)
    assert (await releases_of(api).AbortRelease(request, None)).number == 2


async def test_an_operator_cannot_abort_an_admins_change_of_an_elevated_service(api: AccessApi) -> None:
    await api.deploy("shop", with_container(web(), mounts=(Mount(MountType.BIND, "/etc", "/host"),)))
    api.act_as(SHOP_OPERATOR)
    with pytest.raises(PermissionDenied):
        await releases_of(api).AbortRelease(pb.AbortReleaseRequest(stack="shop"), None)


async def test_an_operator_cannot_force_an_undo_that_restores_an_elevated_service() -> None:
    api = await AccessApi.start()
    await api.deploy("shop", with_container(web(), mounts=(Mount(MountType.BIND, "/etc", "/host"),)))
    await api.deploy("shop", web())

    api.act_as(SHOP_OPERATOR)
    with pytest.raises(PermissionDenied, match="undo"):
        await releases_of(api).AbortRelease(pb.AbortReleaseRequest(stack="shop"), None)
    with pytest.raises(PermissionDenied, match="undo"):
        await api.deploy("shop", web(), in_stack("shop_new"), options={"policy": "undo"})


async def test_an_operator_cannot_continue_the_undo_log_of_an_admins_failed_release() -> None:
    api = await AccessApi.start()
    await api.deploy("shop", with_container(web(), mounts=(Mount(MountType.BIND, "/etc", "/host"),)))
    await api.deploy("shop", web())
    stack, service = api.store.view.stack("shop"), api.store.view.service_by_name("shop_web")
    paused = replace(service, update_status=UpdateStatus(UpdateState.PAUSED))
    await api.writer.write([Update(replace(stack, rollout=None)), Update(paused)])

    api.act_as(SHOP_OPERATOR)
    with pytest.raises(PermissionDenied, match="undo"):
        await api.deploy("shop", web(), in_stack("shop_new"), options={"policy": "undo"})
    await api.deploy("shop", web("registry.test/web:2"))


@pytest.mark.parametrize("method", ["PlanStack", "ApplyStack"])
async def test_the_plan_counts_the_undo_log_in_the_size_of_the_write(method: str) -> None:
    def services(version: int) -> list[ServiceSpec]:
        env = (f"PADDING={'x' * 30_000}",)
        return [with_container(in_stack(f"shop_{n}", image=f"registry.test/web:{version}"), env=env) for n in range(12)]

    api = await AccessApi.start()
    await api.deploy("shop", *services(1))
    with pytest.raises(EntryTooLarge):
        await getattr(api.control, method)(stack_request("shop", *services(2)), None)


async def history_of(api: AccessApi) -> list[ReleaseStatus]:
    history = await releases_of(api).ListReleases(pb.ListReleasesRequest(stack="shop"), None)
    return [from_message(status, ReleaseStatus) for status in history.releases]


async def test_the_history_says_who_has_created_or_removed_a_service(api: AccessApi) -> None:
    api.act_as(SHOP_OPERATOR)
    await api.create(in_stack("shop_debug"))
    await api.write(control_pb2.ClusterWrite(remove_service=control_pb2.RemoveServiceRequest(id="shop_web")))

    lines = [line.partition(" at ")[0] for line in describe_hand_changes((await history_of(api))[-1].changed_by_hand)]
    user = SHOP_OPERATOR.name
    assert lines == [f"shop_debug: {user} created it", f"shop_web: {user} removed it"]


async def test_the_history_ends_with_the_last_service_so_that_the_names_next_user_cannot_read_it(api: AccessApi):
    api.act_as(SHOP_OPERATOR)
    await api.remove("shop_web")
    assert not await history_of(api)
    assert not api.store.view.count("release")

    await api.deploy("shop", web("registry.test/other:1"))
    assert [status.number for status in await history_of(api)] == [1]


async def test_many_services_are_created_and_removed_at_once_and_the_history_stays_bounded(api: AccessApi) -> None:
    names = [f"shop_{number}" for number in range(HISTORY_ENTRIES_MAX)]
    await asyncio.gather(*(api.create(in_stack(name)) for name in names))
    await asyncio.gather(*map(api.remove, names))
    assert sorted(each.name for each in (await history_of(api))[-1].changed_by_hand) == sorted(names)


async def test_the_history_and_a_rollback_name_an_image_that_no_node_stores_any_more(api: AccessApi) -> None:
    image = ClusterImage(f"shop_web:latest@{DIGEST}", name="shop_web:latest", digest=DIGEST, holders=("n1",))
    await api.writer.write([Create(image)])
    await api.deploy("shop", web(image.id))
    await api.deploy("shop", web())
    assert not any(status.lost_images for status in await history_of(api))

    await api.writer.write([Update(replace(api.store.view.find(ClusterImage, image.id), holders=()))])
    assert [status.lost_images for status in await history_of(api)] == [(), (), ("shop_web:latest",), ()]
    plan = await api.control.PlanRollbackStack(control_pb2.RollbackStackRequest(name="shop", release=3), None)
    assert any("has lost that release's image shop_web:latest" in warning for warning in plan.warnings)


async def test_an_operator_cannot_replace_the_data_of_an_elevated_service(api: AccessApi) -> None:
    request = control_pb2.RollbackStackRequest(name="shop", with_data=True)
    api.act_as(SHOP_OPERATOR)
    with pytest.raises(FailedPrecondition, match="has no restore point"):
        await api.control.RollbackStack(request, None)

    api.act_as(None)
    await api.deploy("shop", with_container(web(), mounts=(Mount(MountType.BIND, "/etc", "/host"),)))
    api.act_as(SHOP_OPERATOR)
    with pytest.raises(PermissionDenied):
        await api.control.RollbackStack(request, None)
