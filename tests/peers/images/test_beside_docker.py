"""Images beside Debian's dockerd, podman, skopeo and docker-registry: equal builds, and each takes the others' images.

ALL_IMAGES=1 runs all of it; otherwise it is a few builds and one way with each tool.
"""

import hashlib
import io
import json
import os
import re
import shlex
import subprocess
import sys
import tarfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from lib.images.build_host import tar_of, write_files
from lib.images.third_party_tools import ImageTools, Tool, image_makers

from pyswarm.deploy.lab.topology import GATEWAY

pytestmark = [pytest.mark.kernel, pytest.mark.long]
IS_ALL = bool(os.environ.get("ALL_IMAGES"))


class Case(NamedTuple):
    name: str
    flags: str
    files: dict[str, str]


def _cases() -> Iterator[Case]:
    for text in re.split("^=== ", Path(__file__).with_name("cases.txt").read_text(), flags=re.MULTILINE)[1:]:
        head, *files = re.split("^--- ", text, flags=re.MULTILINE)
        name, _, flags = head.strip().partition(" ")
        if IS_ALL or name in ("config", "owners", "stages"):
            yield Case(name, flags, dict(each.split("\n", 1) for each in files))


def _context(folder: Path) -> Path:
    archives = {f"packed.tar.{kind}": tar_of({f"in/{kind}": kind}, f"w:{kind}") for kind in ("gz", "xz", "bz2")}
    texts = {name: f"{name}\n" for name in ("run.sh", "with blank", "tree/b.txt", "tree/sub/c.txt", "tree/sub/d.txt")}
    links = {"to-a": "-> a.txt", "tree/b.lnk": "-> b.txt"}
    write_files(folder, {"a.txt": "a\n", "plain.tar": tar_of({"in/plain": "plain"}), **archives, **texts, **links})
    (folder / "run.sh").chmod(0o750)
    os.chown(folder / "tree/b.txt", 77, 88)
    return folder


@pytest.fixture(scope="module")
def makers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ImageTools]:
    with image_makers(tmp_path_factory.mktemp("i")) as makers:
        makers.ours("save", "-o", makers.folder / "base.tar", "busybox:latest")
        makers.docker("load", "-i", makers.folder / "base.tar")
        files = _context(makers.folder / "web")
        serve = [sys.executable, "-um", "http.server", "-b", GATEWAY, "-d", str(files), "8080"]
        with subprocess.Popen(makers.node.lab.switch.command(*serve), stdout=subprocess.PIPE) as web:
            try:
                assert web.stdout is not None
                web.stdout.readline()
                yield makers
            finally:
                web.kill()


def _saved(tool: Tool, name: str, file: Path) -> tuple[dict[str, Any], dict[str, tuple[object, ...]]]:
    """Return an image's config, and its files as a container sees them, without their times."""
    file.unlink(missing_ok=True)
    tool("save", "-o", file, name)
    files: dict[str, tuple[object, ...]] = {}
    with tarfile.open(file) as archive:
        (listed,) = json.loads(_read(archive, "manifest.json"))
        for layer in listed["Layers"]:
            with tarfile.open(fileobj=io.BytesIO(_read(archive, layer))) as tar:
                files = _above(files, tar)
        return json.loads(_read(archive, listed["Config"])), files


def _read(tar: tarfile.TarFile, name: str | tarfile.TarInfo) -> bytes:
    file = tar.extractfile(name)
    assert file is not None
    return file.read()


def _above(below: dict[str, tuple[object, ...]], tar: tarfile.TarFile) -> dict[str, tuple[object, ...]]:
    new: dict[str, tuple[object, ...]] = {}
    gone, emptied = set(), []
    for entry in tar:
        path = os.path.normpath(f"/{entry.name}")
        folder, name = os.path.split(path)
        if name == ".wh..wh..opq":
            emptied.append(f"{folder}/")
        elif name.startswith(".wh."):
            gone.add(hidden := os.path.join(folder, name.removeprefix(".wh.")))
            emptied.append(f"{hidden}/")
        elif path != "/":
            is_file = entry.isreg() or entry.islnk()
            data = _read(tar, entry) if is_file else entry.type + entry.linkname.encode()
            content = data if len(data) < 1000 else hashlib.sha256(data).hexdigest()
            new[path] = (oct(entry.mode & 0o7777), entry.uid, entry.gid, is_file, content)
            emptied += [] if entry.isdir() else [f"{path}/"]
    shown = {path: each for path, each in below.items() if path not in gone and not path.startswith(tuple(emptied))}
    return shown | new


def _settings(config: dict[str, Any]) -> dict[str, Any]:
    """Return a config's container settings. ArgsEscaped is for Windows."""
    settings = {key: value for key, value in config["config"].items() if value and key != "ArgsEscaped"}
    return settings | {key: config.get(key) or "" for key in ("author", "os", "architecture")}


@pytest.mark.parametrize("case", list(_cases()), ids=lambda case: case.name)
def test_a_build_produces_the_same_files_and_config_as_dockerd(makers: ImageTools, case: Case) -> None:
    context = write_files(_context(makers.folder / case.name), case.files)
    flags = [word.replace("CONTEXT", str(context)) for word in shlex.split(case.flags)]
    plain = ["-f", f"{context}/Dockerfile.plain"] if "Dockerfile.plain" in case.files else flags
    makers.ours("build", "--network=none", "-t", case.name, *flags, context)
    makers.docker("build", "--network=none", "-t", case.name, *plain, context, DOCKER_BUILDKIT="1")

    config, files = _saved(makers.ours, case.name, makers.folder / "ours.tar")
    their_config, their_files = _saved(makers.docker, case.name, makers.folder / "theirs.tar")

    assert files
    assert sorted(files.items() - their_files.items()) == sorted(their_files.items() - files.items())
    assert _settings(config) == _settings(their_config)


_TRAVELLER = """FROM busybox
RUN mkdir -p /d/old && echo 1 > /d/old/f && echo one > /f && ln /f /twin && chown 5:6 /f && rm /bin/top
RUN rm -r /d && mkdir /d && echo two > /d/new && chmod 4711 /d/new
CMD cat /twin /d/*; stat -c '%a %u' /f /d/new; ls /bin/top 2>/dev/null || echo gone
"""
_EXPECTED_OUTPUT = "one\ntwo\n644 5\n4711 0\ngone\n"


def _id(tool: Tool, name: str) -> str:
    return tool("image", "inspect", "--format", "{{.Id}}", name).strip().removeprefix("sha256:")


def _run(tool: Tool, name: str) -> str:
    return tool("run", "--rm", "--network=none", name)


def _digest(makers: ImageTools, name: str) -> str:
    manifest = makers.skopeo("inspect", "--raw", "--tls-verify=false", f"docker://{makers.skopeo.registry}/{name}")
    return "sha256:" + hashlib.sha256(manifest.encode()).hexdigest()


def _build_sample_image(makers: ImageTools, tool: Tool, name: str) -> str:
    """Build an image that uses every layer feature, and return its id."""
    context = write_files(makers.folder / name, {"Dockerfile": f"{_TRAVELLER}LABEL name={name}\n"})
    tool("build", "--network=none", "-t", name, "-t", f"{tool.registry}/{name}", context, DOCKER_BUILDKIT="1")
    return _id(tool, name)


@pytest.mark.parametrize("way", ["registry", pytest.param("archive", marks=pytest.mark.thorough)])
def test_other_tools_accept_images_built_here(makers: ImageTools, way: str) -> None:
    name, file = f"ours-{way}", makers.folder / "given.tar"
    image = _build_sample_image(makers, makers.ours, name)
    makers.ours(*(("save", "-o", file, name) if way == "archive" else ("push", f"{makers.ours.registry}/{name}")))
    for tool in (makers.docker, makers.podman):
        tool(*(("load", "-i", file) if way == "archive" else ("pull", *tool.plain, f"{tool.registry}/{name}")))
        assert _id(tool, name if way == "archive" else f"{tool.registry}/{name}") == image
    assert _run(makers.docker, image) == _EXPECTED_OUTPUT
    pushed = f"docker://{makers.skopeo.registry}/{name}"
    for source in (f"docker-archive:{file}", f"oci-archive:{file}") if way == "archive" else (pushed,):
        makers.skopeo("copy", "--src-tls-verify=false", source, f"dir:{makers.folder}/copied")


def test_an_image_pushed_by_dockerd_runs_here_and_keeps_its_digest(makers: ImageTools) -> None:
    ours, image = makers.ours, _build_sample_image(makers, makers.docker, "theirs")
    makers.docker("push", f"{makers.docker.registry}/theirs")

    assert f"Digest: {_digest(makers, 'theirs')}\n" in ours("pull", f"{ours.registry}/theirs")
    assert _run(ours, image) == _EXPECTED_OUTPUT
    ours("tag", f"{ours.registry}/theirs", f"{ours.registry}/onward")
    assert f"latest: digest: {_digest(makers, 'theirs')} size: " in ours("push", f"{ours.registry}/onward")
    assert _digest(makers, "onward") == _digest(makers, "theirs")


@pytest.mark.thorough
@pytest.mark.parametrize(
    "way",
    [
        "docker save",
        "podman save --format docker-archive",
        "podman save --format oci-archive",
        "podman push --format v2s2",
        "podman push --format oci --compression-format zstd",
        "skopeo docker-archive",
        "skopeo oci-archive",
    ],
)
def test_images_from_other_tools_run_here(makers: ImageTools, way: str) -> None:
    name, (program, verb, *flags) = re.sub(r"\W+", "-", way), way.split()
    ours, podman, file, first = makers.ours, makers.podman, makers.folder / f"{name}.tar", makers.folder / "first.tar"
    _build_sample_image(makers, makers.docker, name)
    makers.docker("save", "-o", file if program == "docker" else first, name)
    if program == "skopeo":
        makers.skopeo("copy", f"docker-archive:{first}", f"{verb}:{file}:example.org/{name}:1")
    elif program == "podman":
        podman("load", "-i", first)
        target = ["-o", file, name] if verb == "save" else [*podman.plain, name, f"{podman.registry}/{name}"]
        podman(verb, *flags, *target)

    output = ours("pull", f"{ours.registry}/{name}") if verb == "push" else ours("load", "-i", file)

    assert name in (here := output.split()[-1])
    assert _run(ours, here) == _EXPECTED_OUTPUT
    assert _saved(ours, here, file)[1] == _saved(makers.docker, name, first)[1]


@pytest.mark.thorough
def test_zstd_is_pushed_on_request(makers: ImageTools) -> None:
    image = _build_sample_image(makers, makers.ours, "zstd")
    makers.ours("push", "--compression=zstd", f"{makers.ours.registry}/zstd")
    makers.podman("pull", *makers.podman.plain, f"{makers.podman.registry}/zstd")
    assert _id(makers.podman, f"{makers.podman.registry}/zstd") == image


@pytest.mark.thorough
@pytest.mark.parametrize(
    "command",
    [
        "history --no-trunc --format '{{.CreatedBy}}|{{.Comment}}' told",
        "history -H=false --format '{{.CreatedBy}}|{{.CreatedAt}}' told",
        "history --human=false -q told",
        "history nothing",
        "tag told told:again",
        "tag told UPPER",
        "tag nothing other",
        "tag told",
        "save -o FOLDER/none.tar nothing",
        "save -o FOLDER/no/such/folder.tar told",
        "load -i FOLDER/told/Dockerfile",
        "load -i FOLDER/absent",
        "push -q REGISTRY/nothing",
        "pull -q REGISTRY/nothing",
        "pull -q --platform linux/amd64 REGISTRY/told",
        "pull -q -a REGISTRY/told",
        "pull -a REGISTRY/told:latest",
    ],
)
def test_commands_match_dockers_output_and_exit_status(makers: ImageTools, command: str) -> None:
    if not (file := makers.folder / "told.tar").exists():
        _build_sample_image(makers, makers.docker, "told")
        makers.docker("push", f"{makers.docker.registry}/told")
        makers.docker("save", "-o", file, "told")
        makers.ours("load", "-i", file)
        makers.ours("pull", f"{makers.ours.registry}/told")

    def outcome(tool: Tool) -> tuple[bool, str]:
        words = shlex.split(command.replace("FOLDER", str(makers.folder)).replace("REGISTRY", tool.registry))
        done = tool.attempt(*words)
        assert "Traceback" not in done.stderr
        print(done.returncode, done.stderr)
        return done.returncode == 0, done.stdout.replace(tool.registry, "REGISTRY")

    assert outcome(makers.ours) == outcome(makers.docker)
