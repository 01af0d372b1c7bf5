"""`pyswarm system df`, against a runtime on a real socket."""

import json
from collections.abc import Iterator
from typing import Any

import pytest
from lib.fakes.control import serving

from pyswarm.cli.view.containers.container_rows import StoredContainer
from pyswarm.cli.view.disk_usage import Usage, ended_task_bytes
from pyswarm.cli.view.images.image_gc import GcPlan, gc_note
from pyswarm.common.clock import SystemClock
from pyswarm.proto.v1 import build_pb2, build_pb2_grpc, runtime_pb2_grpc, types_pb2
from pyswarm.proto.v1 import runtime_pb2 as pb

WEB, JOB = "sha256:" + "a" * 64, "sha256:" + "b" * 64


class FakeRuntime(runtime_pb2_grpc.RuntimeServicer):
    async def ListImages(self, request: Any, context: Any) -> pb.ListImagesResponse:
        web = pb.Image(id=WEB, references=["docker.io/library/web:1"], created_at=700)
        return pb.ListImagesResponse(images=[web, pb.Image(id=JOB, created_at=600)])

    async def ListContainers(self, request: Any, context: Any) -> pb.ListContainersResponse:
        config = pb.ContainerConfig(image="web:1")
        runs = pb.Container(id="runs", config=config, image_id=WEB, state=pb.CONTAINER_RUNNING, created_at=900)
        runs.config.mounts.add(type=types_pb2.VOLUME, source="data", target="/data")
        ended = pb.Container(id="ended", config=config, image_id=WEB, state=pb.STOPPED, created_at=800)
        return pb.ListContainersResponse(containers=[ended, runs])

    async def ListVolumes(self, request: Any, context: Any) -> pb.ListVolumesResponse:
        return pb.ListVolumesResponse(volumes=[pb.Volume(name="data", containers=["runs"]), pb.Volume(name="old")])

    async def GetDiskUsage(self, request: Any, context: Any) -> pb.DiskUsage:
        return pb.DiskUsage(
            images=[pb.ImageLayers(id=WEB, layers=["base", "web"]), pb.ImageLayers(id=JOB, layers=["base", "job"])],
            layers={"base": 1_000_000, "web": 500_000, "job": 500_000},
            containers={"runs": 3000, "ended": 1000},
            volumes={"data": 0, "old": 5_123_456},
            log_bytes=30_000_000,
            retained_copy_bytes=2_000_000_000,
            kept_file_bytes=12,
            leaving=LEAVING if request.with_leaving else None,
        )


LEAVING = pb.ImageGcPlan(
    mark_percent=85,
    used_bytes=60_000_000,
    free_bytes=40_000_000,
    turns=[pb.ImageGcCandidate(id=JOB, frees_bytes=500_000)],
    stays={WEB: "needed by a container"},
    cache_bytes=1000,
)


class FakeBuilder(build_pb2_grpc.BuilderServicer):
    async def PruneBuildCache(self, request: Any, context: Any) -> build_pb2.BuildCache:
        return await self.ListBuildCache(request, context)

    async def ListBuildCache(self, request: Any, context: Any) -> build_pb2.BuildCache:
        shared = build_pb2.BuildCacheRecord(id="step", kind="regular", size_bytes=2000, is_shared=True)
        return build_pb2.BuildCache(records=[shared, build_pb2.BuildCacheRecord(id="context", size_bytes=1000)])


def _add_services(server: Any) -> None:
    runtime_pb2_grpc.add_RuntimeServicer_to_server(FakeRuntime(), server)
    build_pb2_grpc.add_BuilderServicer_to_server(FakeBuilder(), server)


@pytest.fixture(autouse=True)
def _runtime(pyswarm: Any, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.setattr(SystemClock, "now", lambda self: 1000.0)
    with serving(
        pyswarm.paths.runtime_socket,
        _add_services,
    ):
        yield


def test_df_prints_dockers_table_of_reclaimable_space(pyswarm: Any) -> None:
    assert pyswarm.ok("system", "df").splitlines() == [
        "TYPE            TOTAL     ACTIVE    SIZE      RECLAIMABLE",
        "Images          2         1         2MB       500kB (25%)",
        "Containers      2         1         4kB       1kB (25%)",
        "Local Volumes   2         1         5.123MB   5.123MB (100%)",
        "Build Cache     2         0         3kB       1kB",
    ]
    assert pyswarm.ok("system", "df", "--format", "{{.Type}}: {{.Reclaimable}}").startswith("Images: 500kB (25%)\n")


def test_df_reports_when_old_images_are_garbage_collected(pyswarm: Any) -> None:
    note = pyswarm.run("system", "df").err
    assert "The disk is 60% full. Old images and build cache are removed at 85% (images.remove-above-percent" in note
    assert "config.toml), after another 25MB. `pyswarm system prune --safe` would free 501kB now" in note


def test_df_names_the_large_things_that_no_prune_removes(pyswarm: Any) -> None:
    lines = pyswarm.run("system", "df").err.partition("`--safe` leaves these:\n")[2].splitlines()
    assert [line.partition(". ")[0] for line in lines] == [
        "  Containers' logs: 30MB",
        "  Saved copies of volumes: 2GB",
    ]


def test_df_says_how_much_ended_tasks_hold_with_their_images() -> None:
    """Each of them pins a replaced image, which a safe prune therefore cannot free."""
    containers = [
        StoredContainer(id, id, "", (), {}, state, 0, image_id=id, is_standalone=id == "own")
        for id, state in (("runs", "running"), ("ended", "exited"), ("own", "exited"))
    ]
    layers_of = {"runs": ["base"], "ended": ["base", "old"], "own": ["own"], "unused": ["unused"]}
    layer_bytes = dict.fromkeys(("base", "old", "own", "unused"), 20_000_000)
    usage = Usage([], containers, [], layers_of, layer_bytes, dict.fromkeys(layers_of, 1_000_000), {})

    note = gc_note(GcPlan(85, 1, 1, {}, {}, {}, ended_task_bytes=ended_task_bytes(usage)))

    assert "Ended tasks, with the images that only they use: 21MB. `pyswarm update --task-history-limit" in note


def test_verbose_df_shows_shared_image_sizes_and_volume_users(pyswarm: Any) -> None:
    sections = pyswarm.ok("system", "df", "-v").split("\n\n")
    kinds = ("Images", "Containers", "Local Volumes", "Build cache", "Old images")
    assert sections[::2] == [f"{kind} space usage:" for kind in kinds]
    images, containers, volumes, cache, old = (
        [line.split() for line in table.splitlines()] for table in sections[1::2]
    )
    assert [" ".join(line[4:]) for line in old[1:]] == [
        "leaves as number 1, frees 500kB",
        "stays: needed by a container",
    ]
    assert images[1] == ["web", "1", "a" * 12, "5", "minutes", "ago", "1.5MB", "1MB", "500kB", "2"]
    assert [line[0] for line in containers] == ["CONTAINER", "runs", "ended"]
    assert [line[0] for line in cache[1:]] == ["step", "context"]
    assert volumes[1:] == [["data", "1", "0B"], ["old", "0", "5.123MB"]]
    (whole,) = [json.loads(pyswarm.ok("system", "df", "-v", "--format", "json"))]
    assert [row["LocalVolumes"] for row in whole["Containers"]] == ["1", "0"]


@pytest.mark.parametrize("options", ["--safe --all", "--nodes --volumes", "--safe --filter until=1h"])
def test_a_safe_prune_refuses_options_that_it_would_ignore(pyswarm: Any, options: str) -> None:
    assert "remove only what can be made again" in pyswarm.fails("system", "prune", *options.split())
