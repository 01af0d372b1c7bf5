"""Partial, failed and concurrent deploys leave a stack's history and its rollback target intact."""

import pytest
from lib.managers.features import rotate_payload
from lib.managers.migration import migrated
from lib.worlds.release_world import ReleaseWorld, project, with_container
from msgspec.structs import replace

from pyswarm.manager.core.operations.cluster_images import _images_in_use
from pyswarm.manager.core.operations.stacks import DeployOptions, remove_stack
from pyswarm.manager.core.references.payloads import newest_secret
from pyswarm.manager.core.releases.comparison import compare
from pyswarm.manager.core.releases.history import RELEASES_KEPT, check_unchanged_since
from pyswarm.manager.core.releases.promotion import draft_promotion
from pyswarm.manager.core.releases.rollback import draft_rollback
from pyswarm.manager.core.releases.transitions import Context
from pyswarm.manager.store.changes import Create, Delete, Update
from pyswarm.manager.store.formats import PREVIOUS_FORMAT, NotUpgradedYet
from pyswarm.manager.store.snapshot import Snapshot
from pyswarm.proto.errors import FailedPrecondition, NotFound, OutOfSequence
from pyswarm.proto.model.releases import Release, ReleasePolicy, Stack
from pyswarm.proto.model.spec import ReplicatedMode, ServiceMode


@pytest.fixture
def world():
    world = ReleaseWorld()
    world.broken = {"web:bad"}
    return world


def rolled_back(world, to=0):
    assert world.roll_back(to).phase == "succeeded"
    return world.images()


def retaining(*names):
    return DeployOptions(retained_services=frozenset(names))


def test_an_undone_deploy_does_not_use_up_the_rollback_target(world):
    world.up(project(web=1))
    world.up(project(web=2))
    assert world.up(project(web="bad", cache=1)).phase == "undone"
    assert world.images() == ["web:2"]
    assert rolled_back(world) == ["web:1"]
    assert rolled_back(world) == ["web:2"], "a second rollback takes back the first"


def test_there_is_no_rollback_target_after_the_second_deploy_is_undone(world):
    world.up(project(web=1))
    world.up(project(web="bad"))
    with pytest.raises(FailedPrecondition, match="only once"):
        world.roll_back()


def test_a_rollback_after_an_undo_restores_the_earlier_secret(world):
    world.up(project(web=1), key=b"1")
    world.up(project(web=1), key=b"2")
    world.up(project(web="bad"), key=b"3")
    assert world.key_of("shop_web") == b"2"
    assert world.submit(project(web=1), key=b"2") == 0
    world.roll_back()
    assert world.key_of("shop_web") == b"1"


def test_a_rollback_goes_back_through_several_secrets_but_not_beyond_a_rotation_by_hand(world):
    for key in (b"1", b"2", b"3"):
        world.up(project(web=key.decode()), key=key)
    world.roll_back(1)
    assert world.key_of("shop_web") == b"1"

    secret = newest_secret(world.snapshot, "shop_key")
    world.apply(rotate_payload(world.snapshot, secret, b"after the leak", new_id=world.new_id)[0].changes)
    context = Context(world.snapshot, now=0, new_id=world.new_id, hooks=())
    assert "shop_key was rotated by hand" in draft_rollback(context, "shop", 2).warnings[0]
    assert (rolled_back(world, 2), world.key_of("shop_web")) == (["web:2"], b"after the leak")


def test_a_superseded_release_never_becomes_the_rollback_target(world):
    world.up(project(web=1))
    world.up(project(web=2))
    world.submit(project(web=3))
    world.up(project(web=4))
    assert [status.phase for status in world.stack.history[2:]] == ["superseded", "succeeded"]
    assert rolled_back(world) == ["web:2"]


def test_a_version_that_has_failed_under_swarms_policy_is_no_rollback_target(world):
    world.up(project(web=1), policy="")
    assert world.up(project(web="bad"), policy="").phase == "failed"
    world.up(project(web=3), policy="")
    assert rolled_back(world) == ["web:1"]


@pytest.mark.parametrize("action", ["scale", "restart", "recreate", "label"])
def test_what_replaces_nothing_does_not_move_the_rollback_target(world, action):
    world.up(project(web=1))
    world.up(project(web=2))
    (web,), names = project(web=2), frozenset({"shop_web"})
    if action == "scale":
        web = replace(web, mode=ServiceMode(replicated=ReplicatedMode(3)))
    if action == "label":
        web = replace(web, labels={**web.labels, "team": "a"})
    options = {"restart": DeployOptions(restarted_services=names), "recreate": DeployOptions(recreated_services=names)}

    assert world.up([web], options=options.get(action)).number == 3
    assert rolled_back(world) == ["web:1"]


def test_retained_services_survive_pruning_and_a_later_rollback(world):
    world.up(project(db=1, web=1, old=1))
    world.up(project(web=2), prune=True, options=retaining("shop_db"))
    assert world.images() == ["db:1", "web:2"]
    world.up(project(db=1, web=3))
    assert rolled_back(world) == ["db:1", "web:2"]
    assert rolled_back(world, 1) == ["db:1", "old:1", "web:1"]
    assert rolled_back(world, 3) == ["db:1", "web:3"]


def test_an_unchanged_deploy_writes_nothing_even_if_it_is_partial_or_reordered(world):
    world.up(project(db=1, web=1))
    assert world.submit(project(db=1), options=retaining("shop_web")) == 0
    assert world.submit(project(web=1, db=1)) == 0


def test_recreating_a_service_replaces_only_its_tasks(world):
    world.up(project(db=1, web=1))
    world.up(project(db=1, web=1), options=DeployOptions(recreated_services=frozenset({"shop_web"})))
    assert [world.service(name).spec_version for name in ("shop_db", "shop_web")] == [1, 2]
    assert world.submit(project(db=1, web=1)) == 0


def test_only_another_submission_outdates_a_plan(world):
    world.submit(project(web=1))
    version = world.snapshot.version
    world.finish()
    check_unchanged_since(world.snapshot, "shop", version)
    world.submit(project(web=2))
    with pytest.raises(OutOfSequence):
        check_unchanged_since(world.snapshot, "shop", version)


def test_the_last_ten_releases_keep_their_images_and_secrets(world):
    for version in range(1, 14):
        world.up(project(web=version), key=b"%d" % version)
    kept = range(14 - RELEASES_KEPT, 14)

    assert [status.number for status in world.stack.history] == list(kept)
    records = Snapshot.of(world.stack, *world.snapshot.all(Release))
    assert _images_in_use(records, with_rollbacks=True).keys() == {f"web:{version}" for version in kept}
    assert world.snapshot.count("secret") <= RELEASES_KEPT + 1
    with pytest.raises(NotFound, match="no release 3"):
        world.roll_back(3)
    assert (rolled_back(world, 4), world.key_of("shop_web")) == (["web:4"], b"4")

    world.apply(remove_stack(world.snapshot, "shop")[0].changes)
    assert world.snapshot.count("release") == 0


def test_the_current_release_and_the_rollback_target_outlast_any_number_of_failures(world):
    world.up(project(web=1))
    world.up(project(web=2))
    for _ in range(RELEASES_KEPT + 2):
        world.up(project(web="bad"))
    assert world.snapshot.count("release") == RELEASES_KEPT + 2
    assert rolled_back(world) == ["web:1"]


def test_the_release_that_an_undo_returns_to_outlasts_any_number_of_superseded_ones(world):
    world.up(project(web=1))
    world.up(project(web=2))
    for version in (3, 2) * RELEASES_KEPT:  # while web:2 is current again, release 1 is the rollback target
        world.submit(project(web=version))
    assert world.up(project(web="bad")).phase == "undone"
    assert (world.stack.current, world.images()) == (2, ["web:2"])
    world.up(project(web=4))
    assert rolled_back(world) == ["web:2"]


def test_a_rollback_target_keeps_its_secret_when_the_release_that_replaced_it_is_dropped(world):
    world.up(project(web=1), key=b"1")
    (web,) = project(web=2)
    for replicas in range(1, RELEASES_KEPT + 3):
        world.up([replace(web, mode=ServiceMode(replicated=ReplicatedMode(replicas)))], key=b"2")
    assert (rolled_back(world), world.key_of("shop_web")) == (["web:1"], b"1")


def test_a_diff_names_what_has_changed_without_values(world):
    def diff(old, new):
        return [tuple(each) for each in compare(world.snapshot, world.stack, old=old, new=new, redact=lambda s: s)]

    world.up(project(db=1, web=1), key=b"1")
    world.up(project(web=2, cache=1), key=b"2", prune=True)
    assert diff(1, 2) == [
        ("service", "shop_cache", "added", ()),
        ("service", "shop_db", "removed", ()),
        ("service", "shop_web", "changed", ("task_template.container_spec.image: web:1 -> web:2",)),
        ("secret", "shop_key", "changed", ()),
    ]
    assert diff(2, 0) == []

    world.change_by_hand(with_container(world.service("shop_web").spec, env=("TOKEN=hunter2",)))
    assert diff(2, 0) == [("service", "shop_web", "changed", ("task_template.container_spec.env: TOKEN added",))]


def test_a_promotion_takes_only_the_images_of_a_release_that_has_succeeded(world):
    def promote(phase):
        specs = [
            replace(with_container(s, env=("STAGE=1",)), name=f"staging{s.name[4:]}") for s in project(db=1, web=2)
        ]
        release = Release("staging/1", stack="staging", number=1, services=tuple(specs))
        staging = Stack("staging", history=(replace(world.stack.history[0], phase=phase, commit="abcd"),), current=1)
        snapshot = world.snapshot.with_changes([Create(staging), Create(release)], version=world.snapshot.version + 1)
        context = Context(snapshot, now=0, new_id=world.new_id, hooks=())
        return draft_promotion(context, "shop", release, reverts_hand_changes=False)

    world.up(project(db=1, web=1, cache=1))
    world.change_by_hand(project(cache="repaired")[0])
    draft = promote("succeeded")
    assert draft.release.services == tuple(project(db=1, web=2, cache=1))
    assert (draft.rollout.services, draft.rollout.options.commit) == (("shop_web",), "abcd")
    with pytest.raises(FailedPrecondition, match="has not succeeded"):
        promote("undone")


def as_in_format_7(world):
    """Return the world with the record that the previous release would have stored for its last two deploys."""
    previous, current = world.snapshot.all(Release)
    replaced = world.stack.history[-1].replaced_payloads
    record = Stack("shop", world.stack.version, services=current.services, previous=previous.services, deploys=7)
    changes = [Delete("release", previous.id), Delete("release", current.id)]
    world.apply([*changes, Update(replace(record, replaced_payloads=replaced))])
    world.apply([Update(replace(world.snapshot.cluster, format=PREVIOUS_FORMAT))])


def test_a_stack_of_the_previous_release_keeps_its_rollback_target_and_restarts_nothing(world):
    world.up(project(web=1), key=b"1")
    world.up(project(web=2), key=b"2")
    world.run_for(60)
    as_in_format_7(world)

    assert world.submit(project(web=2), key=b"2") == 0
    with pytest.raises(NotUpgradedYet, match="changing stack shop"):
        world.submit(project(web=3), key=b"2")

    world.snapshot = migrated(world.snapshot)
    assert [status.number for status in world.stack.history] == [6, 7]
    assert (world.stack.services, world.stack.previous) == ((), ())
    tasks = world.running("shop_web")
    world.up(project(web=2), key=b"2")
    assert [task.id for task in world.running("shop_web")] == [task.id for task in tasks]
    assert (rolled_back(world), world.key_of("shop_web")) == (["web:1"], b"1")


def test_stack_deploy_works_during_the_upgrade_and_can_be_rolled_back_after_it(world):
    world.up(project(web=1), key=b"1")
    world.up(project(web=2), key=b"2")
    as_in_format_7(world)

    world.submit(project(web=3), key=b"3", policy=ReleasePolicy.PAUSE.value)
    world.run_for(60)
    assert (world.images(), world.key_of("shop_web"), world.stack.history) == (["web:3"], b"3", ())

    world.snapshot = migrated(world.snapshot)
    assert [status.number for status in world.stack.history] == [7, 8]
    assert (rolled_back(world), world.key_of("shop_web")) == (["web:2"], b"2")
