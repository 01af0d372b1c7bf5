"""Which changes make `up` build an image again, and which images a build gets as its bases."""

import os
import shutil
from pathlib import Path
from typing import Any

import pytest
from lib.images.build_host import write_files

from pyswarm.cli.client.builds import build as build_client
from pyswarm.cli.library.projects.building import file_hashes
from pyswarm.cli.library.projects.building.build_inputs import literal_pattern, read_inputs, read_recipe
from pyswarm.cli.library.projects.building.builds import BuildSecret, ImageBuild
from pyswarm.cli.library.projects.images import build_request, match_images, with_images
from pyswarm.proto.errors import FailedPrecondition, InvalidArgument, NotFound
from pyswarm.proto.model.spec import ContainerSpec, Mount, MountType, ServiceSpec, TaskSpec, images_of
from pyswarm.proto.v1 import build_pb2 as pb
from pyswarm.proto.v1.layers_pb2 import ClusterImageStatus

DOCKERFILE = """\
FROM registry.test/base AS tests
COPY tests /tests
FROM registry.test/base AS deps
ARG LOCK=app.lock
RUN --mount=source=${LOCK},target=/lock true
FROM deps
COPY src /src
"""
FILES = {"Dockerfile": DOCKERFILE, ".dockerignore": "**/*.log", "app.lock": "1", "src/app.py": "1", "tests/t.py": "1"}


@pytest.fixture(autouse=True)
def _own_hash_cache(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    return write_files(tmp_path / "shop", FILES)


def build_of(folder: Path, name: str = "web", **fields: Any) -> ImageBuild:
    return ImageBuild(name=f"shop_{name}", stack="shop", context=folder, **fields)


def digest_of(folder: Path, **fields: Any) -> str:
    return match_images([build_of(folder, **fields)], ())["shop_web"].inputs_digest


def stored(name: str, inputs_digest: str = "", digit: str = "1", **fields: Any) -> ClusterImageStatus:
    return ClusterImageStatus(reference=f"{name}:latest@sha256:{digit * 64}", inputs_digest=inputs_digest, **fields)


@pytest.mark.parametrize(
    ("path", "is_input"),
    [(path, True) for path in ("src/app.py", "src/new.py", "app.lock", ".dockerignore")]
    + [(path, False) for path in ("compose.yaml", "data/db", "src/debug.log", "tests/t.py")],
)
def test_only_files_that_the_target_reads_are_inputs(folder: Path, path: str, is_input: bool) -> None:
    before = digest_of(folder)
    write_files(folder, {path: "src"})
    assert (digest_of(folder) != before) == is_input


def test_a_fresh_checkout_has_the_same_digest_until_a_permission_that_matters_changes(folder: Path) -> None:
    checkout = Path(shutil.copytree(folder, folder.with_name("ci")))
    os.utime(checkout / "src/app.py", (1, 1))
    (checkout / "src/app.py").chmod(0o664)
    assert digest_of(checkout) == digest_of(folder)
    (checkout / "src/app.py").chmod(0o755)
    assert digest_of(checkout) != digest_of(folder)


def test_options_are_inputs_and_the_values_of_secrets_are_not(folder: Path) -> None:
    options: list[dict[str, Any]] = [{}, {"arguments": {"A": "1"}}, {"target": "deps"}, {"labels": {"a": "b"}}]
    assert len({digest_of(folder, **fields) for fields in options}) == len(options)
    secrets = (BuildSecret("token", variable="TOKEN"),)
    assert len({digest_of(folder, secrets=secrets, environment={"TOKEN": value}) for value in "ab"}) == 1


def test_a_source_that_is_a_symlink_makes_its_target_an_input(tmp_path: Path) -> None:
    folder = write_files(tmp_path / "shop", {"Dockerfile": "FROM scratch\nCOPY link /", "link": "-> a", "a/f": "1"})
    before = digest_of(folder)
    write_files(folder, {"a/f": "2"})
    assert digest_of(folder) != before


def test_a_build_can_be_limited_to_literal_paths(tmp_path: Path) -> None:
    folder = write_files(tmp_path / "shop", dict.fromkeys(("a/[id] */f", "a/i x/f", "a/other", "b", "c"), "1"))
    ignored = ("*", f"!{literal_pattern('a/[id] *')}", "!b")
    build = build_of(folder, dockerfile_text="FROM scratch\nCOPY . /", ignored=ignored)
    listing = read_inputs(read_recipe(build), {}).directories[""].listing
    assert listing is not None
    assert [entry.path for entry in listing(())] == [b"a", b"a/[id] *", b"a/[id] */f", b"b"]


def test_an_image_of_shipped_files_gets_a_random_label_that_is_not_an_input(folder: Path) -> None:
    def labels(build: ImageBuild) -> dict[str, str]:
        recipe = read_recipe(build)
        return dict(build_request(recipe, {}, read_inputs(recipe, {})).labels)

    shipped = build_of(folder, dockerfile_text="FROM scratch\nCOPY . /", ignored=())
    assert labels(shipped) != labels(shipped)
    assert labels(build_of(folder)) == {}
    image = stored("shop_web", match_images([shipped], ())["shop_web"].inputs_digest)
    assert match_images([shipped], [image], rebuild=True)["shop_web"].reference == image.reference


def test_a_settled_file_is_hashed_once(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    os.utime(folder / "src/app.py", (1, 1))
    before, opened = digest_of(folder), []
    monkeypatch.setattr(file_hashes, "_sha256", lambda path: opened.append(path.name) or b"changed")
    digest_of(folder)
    assert opened == ["app.lock"]  # it was written just now
    os.utime(folder / "app.lock", (1, 1))
    assert digest_of(folder) != before
    assert sorted(path.name for path in folder.iterdir()) == [".dockerignore", "Dockerfile", "app.lock", "src", "tests"]


def test_only_the_caches_that_were_written_last_are_kept(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(file_hashes, "CACHE_FILES_MIN", 2)
    for number in range(20):
        file_hashes.write_cache(file := tmp_path / "hashes" / str(number), number)
        os.utime(file, (number, number))
    kept = {file_hashes.read_cache(file, int) for file in (tmp_path / "hashes").iterdir()}
    assert {18, 19} <= kept <= {15, 16, 17, 18, 19}


def test_files_from_windows_get_dockers_modes(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (folder / "app.lock").chmod(0o666)
    with monkeypatch.context() as patches:
        patches.setattr("sys.platform", "win32")
        (entry,) = build_client.list_entries(build_client.Directory(folder), ["app.lock"])
    assert entry.mode == 0o100755


async def test_a_file_that_changes_after_it_was_hashed_is_not_sent_as_the_old_one(folder: Path) -> None:
    offered = build_client.Offered(read_inputs(read_recipe(build_of(folder)), {}).directories)
    write_files(folder, {"app.lock": "2"})

    async def builder(inputs: Any) -> Any:
        yield pb.BuildOutput(question=pb.SessionQuery(number=1, files=pb.ListFilesRequest(only=["app.lock"])))
        yield pb.BuildOutput(question=pb.SessionQuery(number=1, contents=pb.ReadContentsRequest(entries=[0])))
        async for message in inputs:
            if message.answer.error:
                raise FailedPrecondition(message.answer.error)
            if message.answer.is_last and not message.answer.entries:
                return

    with pytest.raises(FailedPrecondition, match=r"app\.lock changed while it was being sent"):
        await build_client.serve_build(builder, pb.BuildRequest(), offered, print)


def test_an_image_from_the_same_inputs_is_reused_unless_a_build_is_forced(folder: Path) -> None:
    digest = digest_of(folder)
    images = [stored("shop_web", digest, "2"), stored("shop_web", digest, is_former=True), stored("shop_x", digest)]
    assert match_images([build_of(folder)], images)["shop_web"].reference == images[0].reference
    assert match_images([build_of(folder)], images[2:])["shop_web"].reference == ""
    assert match_images([build_of(folder)], images, rebuild=True)["shop_web"].reference == ""
    assert match_images([build_of(folder, always_builds=True)], images)["shop_web"].reference == ""


def test_an_image_that_was_built_from_the_whole_context_is_compared_with_all_of_it(folder: Path) -> None:
    images = [stored("shop_web", read_inputs(read_recipe(build_of(folder)), {}, whole_context=True).digest)]
    assert match_images([build_of(folder)], images)["shop_web"].reference
    write_files(folder, {"extra": "1"})
    assert not match_images([build_of(folder)], images)["shop_web"].reference


def test_a_new_base_image_in_the_cluster_changes_the_digest(folder: Path) -> None:
    statuses = [match_images([build_of(folder)], [stored("registry.test/base", digit=digit)]) for digit in "12"]
    assert statuses[0]["shop_web"].inputs_digest != statuses[1]["shop_web"].inputs_digest


def test_a_dockerfile_gets_the_image_that_another_service_builds(folder: Path) -> None:
    web = build_of(folder, dockerfile_text="ARG BASE=acme/base\nFROM $BASE")
    base = build_of(folder, "base", dockerfile_text="FROM acme/base", aliases=("acme/base:latest",))
    statuses = match_images([web, base], ())
    assert [(name, status.bases) for name, status in statuses.items()] == [
        ("shop_base", {}),
        ("shop_web", {"acme/base": "service:shop_base"}),
    ]


def test_builds_that_need_each_other_are_refused(folder: Path) -> None:
    builds = [build_of(folder, own, named_contexts={"x": f"service:shop_{other}"}) for own, other in ("ab", "ba")]
    with pytest.raises(InvalidArgument, match="cycle: shop_a -> shop_b -> shop_a"):
        match_images(builds, ())


def test_a_missing_dockerfile_names_the_build(folder: Path) -> None:
    with pytest.raises(NotFound, match=r"failed to build shop_web: .*/shop/nope does not exist"):
        digest_of(folder, dockerfile="nope")


def test_images_are_pinned_in_containers_mounts_and_seeds() -> None:
    mounts = (Mount(type=MountType.IMAGE, source="shop_files"), Mount(type=MountType.VOLUME, seed_image="other"))
    spec = ServiceSpec(task_template=TaskSpec(container_spec=ContainerSpec(image="shop_web:latest", mounts=mounts)))
    (pinned,) = with_images([spec], {"shop_web": "web@1", "shop_files": "files@2"})
    assert images_of(pinned.task_template) == ("web@1", "files@2", "other")
