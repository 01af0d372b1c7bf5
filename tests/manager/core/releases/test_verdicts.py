"""Every kind of release is judged by the same rules, and the managers' rollback of a service is part of it."""

import pytest
from lib.specs.elevated import volume
from lib.worlds.release_world import ReleaseWorld, project, with_container
from msgspec.structs import replace

from pyswarm.common.specs.storage.folder_manifest import AUTHOR_LABEL
from pyswarm.manager.core.releases.folders import FolderAction, FolderAnswer, FolderRequest
from pyswarm.manager.store.changes import Update
from pyswarm.proto.model.releases import ReleasePolicy
from pyswarm.proto.model.spec import GlobalMode, HealthConfig, ServiceMode, VolumeSpec
from pyswarm.proto.model.states import UpdateState

POLICIES = pytest.mark.parametrize("policy", [ReleasePolicy.UNDO.value, ReleasePolicy.PAUSE.value], ids=["up", "stack"])
UNDO_MERGE = FolderRequest(FolderAction.UNDO_FIRST_MERGE, "shop_dir")


def checked(spec):
    return with_container(spec, healthcheck=HealthConfig(test=("CMD", "true")))


def with_folder(version, image=""):
    (web,) = project(web=version)
    return [checked(volume("shop_dir", volume=VolumeSpec(labels={AUTHOR_LABEL: "0:0"}), merge_image=image)(web))]


@POLICIES
def test_a_program_that_crashes_while_it_loads_fails_the_release(policy):
    world = ReleaseWorld()
    world.crash_after["web:1"] = 8.0
    assert world.up(project(web=1), policy=policy).phase == "failed"


def test_a_program_that_crashes_while_it_loads_fails_a_rollback():
    world = ReleaseWorld()
    world.up(project(web=1, cache=1))
    world.up(project(web=2), prune=True)
    world.crash_after["cache:1"] = 8.0
    assert world.roll_back().failure.service == "shop_cache"


@POLICIES
def test_a_global_service_that_matches_no_node_fails_the_release(policy):
    (web,) = project(web=1)
    placement = replace(web.task_template.placement, constraints=("node.labels.gpu==yes",))
    web = replace(
        web, mode=ServiceMode(global_mode=GlobalMode()), task_template=replace(web.task_template, placement=placement)
    )
    assert ReleaseWorld().up([web], policy=policy).phase == "failed"


def test_a_release_without_an_undo_outlasts_the_monitor_period_of_a_checked_service():
    world = ReleaseWorld()
    world.up([checked(*project(web=1))])
    world.up([checked(*project(web=2))], policy=ReleasePolicy.PAUSE.value)
    assert world.service("shop_web").update_status.state is UpdateState.COMPLETED


@POLICIES
def test_the_first_files_of_a_folder_go_when_their_service_rolls_itself_back(policy):
    world = ReleaseWorld()
    for node in world.snapshot.nodes():
        description = replace(node.description, features=(*node.description.features, "merged-folders"))
        world.apply([Update(replace(node, description=description))])
    world.up(with_folder(1))
    world.crash_after["web:2"] = 4.0
    world.folder_answer = FolderAnswer({"": frozenset({"files:2"})}, awaits_undo=True)

    assert "was rolled back" in world.up(with_folder(2, "files:2"), policy=policy).failure.reason
    assert UNDO_MERGE in world.folder_requests
    assert (world.images(), world.service("shop_web").spec.task_template.restarts) == (["web:1"], 1)
