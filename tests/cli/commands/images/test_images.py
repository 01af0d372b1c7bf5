"""`pyswarm image …`, against a runtime on a real socket."""

import json
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any

import pytest
from lib.fakes.control import serving

from pyswarm.cli.view.images.local_images import StoredImage, image_rows, listed_names
from pyswarm.common.clock import SystemClock
from pyswarm.proto.errors import FailedPrecondition, NotFound, PermissionDenied
from pyswarm.proto.v1 import build_pb2, build_pb2_grpc, runtime_pb2_grpc
from pyswarm.proto.v1 import runtime_pb2 as pb

WEB = pb.Image(
    id="sha256:" + "a" * 64,
    digest="sha256:" + "b" * 64,
    references=["registry:5000/web:1", "registry:5000/web:latest"],
    size_bytes=4_270_000,
    created_at=900.0,
)


STEPS = [
    {"created": "1970-01-01T00:01:40.5Z", "created_by": "/bin/sh -c #(nop) ADD file:abc in / "},
    {"created": "1970-01-01T00:15:00Z", "created_by": 'ENV A="b"', "empty_layer": True, "comment": "buildkit"},
    {"created": "1970-01-01T00:15:00Z", "created_by": "RUN /bin/sh -c apt-get update\t&& apt-get install -y something"},
]


class FakeRuntime(runtime_pb2_grpc.RuntimeServicer):
    def __init__(self) -> None:
        self.images = [WEB, pb.Image(id="sha256:" + "c" * 64, size_bytes=10, created_at=100)]
        self.loaded = b""
        self.used: list[str] = []
        self.platforms: list[str] = []
        self.pushed: list[tuple[str, bool, str]] = []
        self.tagged: list[tuple[str, str]] = []
        self.removed: list[tuple[str, bool]] = []

    async def TellEvent(self, request: pb.ContainerEvent, context: Any) -> pb.TellEventResponse:
        return pb.TellEventResponse()

    async def ListImages(self, request: Any, context: Any) -> pb.ListImagesResponse:
        return pb.ListImagesResponse(images=self.images)

    async def GetImageConfig(self, request: pb.GetImageConfigRequest, context: Any) -> pb.ImageConfig:
        if request.with_layer_sizes:
            return pb.ImageConfig(json=json.dumps({"history": STEPS}).encode(), layer_sizes=[4_200_000, 17])
        return pb.ImageConfig(json=b'{"config": {"Cmd": ["serve"]}, "rootfs": {"diff_ids": ["sha256:1"]}}')

    async def SaveImages(self, request: pb.SaveImagesRequest, context: Any) -> AsyncIterator[pb.ArchiveChunk]:
        yield pb.ArchiveChunk(data=b"the images ")
        if "missing" in request.references:
            raise NotFound("no such image on this node: missing")
        yield pb.ArchiveChunk(data=" ".join(request.references).encode())

    async def ListContainers(self, request: Any, context: Any) -> pb.ListContainersResponse:
        return pb.ListContainersResponse(containers=[pb.Container(id="c", image_id=id) for id in self.used])

    async def PullImage(self, request: pb.PullImageRequest, context: Any) -> AsyncIterator[pb.PullProgress]:
        self.platforms.append(request.platform)
        if "missing" in request.reference:
            raise NotFound(f"no image {request.reference} in the registry", remedy="Check the name and tag.")
        yield pb.PullProgress(status="resolving")
        for done in (0, 500, 1000):
            yield pb.PullProgress(
                status="downloading", layer="sha256:123456789abcdef", current_bytes=done, total_bytes=1000
            )
        yield pb.PullProgress(status="complete", layer="sha256:123456789abcdef")
        if "cut" not in request.reference:
            yield pb.PullProgress(status="done", image=WEB)

    async def LoadImage(self, chunks: Any, context: Any) -> pb.LoadImageResponse:
        async for chunk in chunks:
            self.loaded += chunk.data
        return pb.LoadImageResponse(images=[WEB], lone_tags={WEB.id: "stable"} if self.loaded == b"layout" else {})

    async def PushImage(self, request: pb.PushImageRequest, context: Any) -> AsyncIterator[pb.PushProgress]:
        if "denied" in request.reference:
            raise PermissionDenied("registry registry:5000 refuses a layer: denied", remedy="Log in.")
        self.pushed.append((request.reference, request.all_tags, request.compression))
        for sent in (0, 500, 1000):
            yield pb.PushProgress(status="Pushing", layer="5f70bf18a086", current_bytes=sent)
        yield pb.PushProgress(status="Pushed", layer="5f70bf18a086")
        former = "sha256:old" if request.compression == "zstd" else "sha256:new"
        yield pb.PushProgress(tag="1", digest="sha256:new", size_bytes=528, former_digest=former)

    async def TagImage(self, request: pb.TagImageRequest, context: Any) -> pb.TagImageResponse:
        self.tagged.append((request.source, request.target))
        return pb.TagImageResponse()

    async def RemoveImage(self, request: pb.RemoveImageRequest, context: Any) -> pb.RemoveImageResponse:
        if request.reference == "used" and not request.force:
            raise FailedPrecondition("image used is used by a container", remedy="Use --force.")
        self.removed.append((request.reference, request.force))
        return pb.RemoveImageResponse(untagged=[request.reference], deleted=[WEB.id], freed_bytes=7)


class EmptyBuilder(build_pb2_grpc.BuilderServicer):
    async def ListBuildCache(self, request: Any, context: Any) -> build_pb2.BuildCache:
        return build_pb2.BuildCache()


@pytest.fixture
def runtime(pyswarm: Any, monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeRuntime]:
    monkeypatch.setattr(SystemClock, "now", lambda self: 1000.0)
    fake = FakeRuntime()
    with serving(
        pyswarm.paths.runtime_socket,
        lambda server: runtime_pb2_grpc.add_RuntimeServicer_to_server(fake, server),
        lambda server: build_pb2_grpc.add_BuilderServicer_to_server(EmptyBuilder(), server),
    ):
        yield fake


def test_ls_is_dockers_table_newest_first(pyswarm: Any, runtime: FakeRuntime) -> None:
    assert pyswarm.ok("image", "ls") == (
        "REPOSITORY          TAG       IMAGE ID       CREATED              SIZE\n"
        "registry:5000/web   1         aaaaaaaaaaaa   About a minute ago   4.27MB\n"
        "registry:5000/web   latest    aaaaaaaaaaaa   About a minute ago   4.27MB\n"
        "<none>              <none>    cccccccccccc   15 minutes ago       10B\n"
    )


@pytest.mark.parametrize(
    ("words", "found"),
    [
        (["busybox"], ["busybox:1.36"]),
        (["docker.io/library/busybox:1.36"], ["busybox:1.36"]),
        (["busybox:2"], []),
        (["-a", "-f", "reference=*/web:l*"], ["registry:5000/web:latest"]),
        (["-f", "dangling=true"], ["<none>:<none>"]),
    ],
)
def test_ls_filters_by_name(pyswarm: Any, runtime: FakeRuntime, words: list[str], found: list[str]) -> None:
    runtime.images.append(pb.Image(id="sha256:d", references=["docker.io/library/busybox:1.36"], created_at=5))
    assert pyswarm.ok("image", "list", "--format", "{{.Repository}}:{{.Tag}}", *words).split() == found


def test_a_name_wins_over_an_id_that_begins_with_it(pyswarm: Any, runtime: FakeRuntime) -> None:
    runtime.images += [pb.Image(id="sha256:db1"), pb.Image(id="sha256:db2")]
    assert "ambiguous ID prefix db: it matches 2 images" in pyswarm.fails("image", "inspect", "db")
    runtime.images[-1] = pb.Image(id="sha256:e", references=["docker.io/library/db:latest"])
    assert pyswarm.ok("image", "inspect", "-f", "{{.Id}}", "db", "sha256:db").split() == ["sha256:e", "sha256:db1"]


def test_inspect_has_dockers_fields(pyswarm: Any, runtime: FakeRuntime) -> None:
    (inspected,) = json.loads(pyswarm.ok("image", "inspect", "registry:5000/web:1"))
    assert inspected["RepoTags"] == ["registry:5000/web:1", "registry:5000/web:latest"]
    assert inspected["RepoDigests"] == [f"registry:5000/web@{WEB.digest}"]
    assert pyswarm.ok("image", "inspect", "-f", "{{.Size}}", "aaaa") == "4270000\n"
    assert pyswarm.ok("inspect", "-f", "{{.Config.Cmd}} {{.RootFS.Layers}}", "aaaa") == '["serve"] ["sha256:1"]\n'
    assert "no such image: nope" in pyswarm.fails("image", "inspect", "nope")


def test_inspect_shows_the_index_digest_of_a_multi_platform_image(pyswarm: Any, runtime: FakeRuntime) -> None:
    pulled = f"registry:5000/web@sha256:{'1' * 64}"
    names, details = ["registry:5000/copy:1", *WEB.references], pb.ImageDetails(digests=[pulled])
    runtime.images = [pb.Image(id=WEB.id, digest=WEB.digest, references=names, details=details)]
    (inspected,) = json.loads(pyswarm.ok("image", "inspect", WEB.id))
    assert inspected["RepoDigests"] == [pulled, f"registry:5000/copy@{WEB.digest}"]


def test_an_image_that_a_service_has_pulled_is_found_by_the_name_it_is_listed_with(
    pyswarm: Any, runtime: FakeRuntime
) -> None:
    for letter in "de":
        name = f"registry:5000/app:{letter}@sha256:{letter * 64}"
        runtime.images.append(pb.Image(id=f"sha256:{letter * 64}", digest=f"sha256:{letter * 64}", references=[name]))
    assert pyswarm.ok("image", "inspect", "-f", "{{.Id}}", "registry:5000/app:d") == f"sha256:{'d' * 64}\n"
    assert pyswarm.ok("image", "inspect", "-f", "{{index .RepoDigests 0}}", "registry:5000/app:d") == (
        f"registry:5000/app@sha256:{'d' * 64}\n"
    )
    runtime.images[-1].references[:] = [f"registry:5000/app:d@sha256:{'e' * 64}"]
    runtime.images[-1].details.tagged_at = 1
    assert pyswarm.ok("image", "inspect", "-f", "{{.Id}}", "registry:5000/app:d").strip() == runtime.images[-1].id


def test_ls_prints_json_or_only_ids(pyswarm: Any, runtime: FakeRuntime) -> None:
    row = json.loads(pyswarm.ok("image", "ls", "--format", "json").splitlines()[0])
    assert (row["Repository"], row["Tag"], row["ID"]) == ("registry:5000/web", "1", "a" * 12)
    assert pyswarm.ok("image", "ls", "-q", "--no-trunc").splitlines()[0] == WEB.id


def test_pull_prints_each_step_once(pyswarm: Any, runtime: FakeRuntime) -> None:
    assert pyswarm.ok("image", "pull", "registry:5000/web:1") == (
        "resolving\n"
        "123456789abc: downloading (1kB)\n"
        "123456789abc: complete\n"
        f"Digest: {WEB.digest}\n"
        "Status: Downloaded newer image for registry:5000/web:1\n"
        "registry:5000/web:1\n"
    )
    assert pyswarm.ok("image", "pull", "-q", "registry:5000/web:1") == "registry:5000/web:1\n"


def test_pull_requests_the_given_platform(pyswarm: Any, runtime: FakeRuntime) -> None:
    for platform in ("linux/arm/v7", "arm64", "linux"):
        pyswarm.ok("image", "pull", "--platform", platform, "registry:5000/web:1")
    assert runtime.platforms == ["linux/arm/v7", "linux/arm64", ""]


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (["pull", "--platform", "windows/amd64", "r:5/web"], "Error: images for windows/amd64 cannot be pulled\n"),
        (["pull", "r:5/missing"], "Error: no image r:5/missing in the registry\nCheck the name and tag.\n"),
        (["pull", "A B"], "Error: image reference 'A B' contains white space"),
        (["pull", "r:5/cut"], "Error: the runtime ended the pull of r:5/cut without a result"),
        (["load", "-i", "/nowhere.tar"], "Error: /nowhere.tar: No such file or directory"),
        (["rm", "used"], "Error: image used is used by a container\nUse --force.\n"),
    ],
)
def test_errors_are_reported(pyswarm: Any, runtime: FakeRuntime, words: list[str], message: str) -> None:
    assert pyswarm.fails("image", *words).startswith(message)


def test_load_sends_the_whole_archive(pyswarm: Any, runtime: FakeRuntime, tmp_path: Path) -> None:
    archive = tmp_path / "web.tar"
    archive.write_bytes(b"x" * 3_000_000)
    assert pyswarm.ok("image", "load", "-i", str(archive)) == (
        "Loaded image: registry:5000/web:1\nLoaded image: registry:5000/web:latest\n"
    )
    assert len(runtime.loaded) == 3_000_000
    assert pyswarm.ok("image", "load", "-q", input=b"more") == ""
    assert runtime.loaded.endswith(b"more")


def test_load_explains_how_to_name_an_image_with_only_a_tag(pyswarm: Any, runtime: FakeRuntime) -> None:
    result = pyswarm.run("load", input=b"layout")
    assert result.err == (
        "The archive has the tag stable but no name for this image. To name it, run: pyswarm image tag aaaaaaaaaaaa "
        "NAME:stable\n"
    )


def test_save_writes_the_archive_atomically(pyswarm: Any, runtime: FakeRuntime, tmp_path: Path) -> None:
    assert pyswarm.ok("save", "web", "app") == "the images web app"
    assert pyswarm.ok("image", "save", "-o", str(tmp_path / "a.tar"), "web") == ""
    assert (tmp_path / "a.tar").read_bytes() == b"the images web"
    assert "no such image" in pyswarm.fails("save", "-o", str(tmp_path / "b.tar"), "missing")
    assert pyswarm.ok("save", "-o", "/dev/null", "web") == ""
    assert [path.name for path in tmp_path.glob("*.tar*")] == ["a.tar"]


def test_history_is_dockers_table(pyswarm: Any, runtime: FakeRuntime) -> None:
    assert pyswarm.ok("history", "registry:5000/web:1") == (
        "IMAGE          CREATED              CREATED BY                                      SIZE      COMMENT\n"
        "aaaaaaaaaaaa   About a minute ago   RUN /bin/sh -c apt-get update && apt-get ins…   17B\n"
        '<missing>      About a minute ago   ENV A="b"                                       0B        buildkit\n'
        "<missing>      14 minutes ago       /bin/sh -c #(nop) ADD file:abc in /             4.2MB\n"
    )
    assert pyswarm.ok("image", "history", "-q", "aaaa") == "aaaaaaaaaaaa\n<missing>\n<missing>\n"
    line = pyswarm.ok(
        "history", "-H=false", "--no-trunc", "--format", "{{.CreatedAt}} {{.Size}} {{.CreatedBy}}", "aaaa"
    )
    assert line.splitlines()[-1] == "1970-01-01T00:01:40Z 4200000 /bin/sh -c #(nop) ADD file:abc in / "


def test_push_prints_dockers_output(pyswarm: Any, runtime: FakeRuntime) -> None:
    assert pyswarm.ok("push", "registry:5000/web") == (
        "Using default tag: latest\n"
        "The push refers to repository [registry:5000/web]\n"
        "5f70bf18a086: Pushing\n"
        "5f70bf18a086: Pushed\n"
        "1: digest: sha256:new size: 528\n"
    )
    assert pyswarm.ok("image", "push", "-q", "web:1") == "docker.io/library/web:1\n"
    assert "the image's previous digest was sha256:old" in pyswarm.run("push", "--compression", "zstd", "-a", "web").err
    assert runtime.pushed == [("registry:5000/web", False, "gzip"), ("web:1", False, "gzip"), ("web", True, "zstd")]
    assert "denied" in pyswarm.fails("push", "denied:1")
    assert "--all-tags cannot be used with a tag" in pyswarm.fails("push", "-a", "web:1")


def test_tag_prints_nothing_as_in_docker(pyswarm: Any, runtime: FakeRuntime) -> None:
    assert pyswarm.ok("tag", "aaaa", "app:1") == pyswarm.ok("image", "tag", "web", "lab.example/app") == ""
    assert runtime.tagged == [("aaaa", "app:1"), ("web", "lab.example/app")]


def test_rm_prints_what_it_removed(pyswarm: Any, runtime: FakeRuntime) -> None:
    assert pyswarm.ok("image", "rm", "-f", "used") == f"Untagged: used\nDeleted: {WEB.id}\n"


@pytest.mark.long
def test_prune_removes_dangling_or_unused_images(pyswarm: Any, runtime: FakeRuntime) -> None:
    nameless = runtime.images[1].id
    assert pyswarm.ok("image", "prune", "-f").endswith("Total reclaimed space: 7B\n")
    assert runtime.removed == [(nameless, False)]
    assert pyswarm.ok("image", "prune", "-af", "--filter", "until=500").endswith("Total reclaimed space: 7B\n")
    pyswarm.ok("image", "prune", "--all", input="y\n")
    assert runtime.removed[2:] == [(WEB.id, False), (nameless, False)]
    runtime.used = [WEB.id, nameless]
    assert pyswarm.ok("image", "prune", "-af") == "Total reclaimed space: 0B\n"


def test_a_missing_runtime_is_reported(pyswarm: Any) -> None:
    assert pyswarm.fails("image", "ls").startswith("Error: this node's runtime is not running\n")


def test_a_tag_that_was_pulled_with_and_without_its_digest_is_listed_once() -> None:
    digest = "sha256:" + "a" * 64
    image = StoredImage("sha256:" + "b" * 64, digest, ("example.org/web:1", f"example.org/web:1@{digest}"), 1, 0.0)
    assert [(row["Repository"], row["Tag"]) for row in image_rows([image], now=1.0)] == [("example.org/web", "1")]


def test_only_the_image_that_a_tag_resolves_to_is_listed_with_it() -> None:
    def listed(*names: str) -> list[list[str]]:
        images = [pb.Image(id=name, references=[name], details={"tagged_at": at}) for at, name in enumerate(names)]
        return listed_names(images)

    assert listed("web:1@a", "web:1@b", "web@c") == [["web@a"], ["web:1"], ["web@c"]]
    assert listed("web:1", "web:1@b") == [["web:1"], ["web@b"]]
