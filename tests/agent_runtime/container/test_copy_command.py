"""`pyswarm container cp`: Docker's rules for what goes where, with nothing but the container's files to work with."""

import asyncio
import io
import os
import stat
import tarfile
from pathlib import Path

import pytest
from lib.runtime.runtime_host import RuntimeHost
from lib.util.timeouts import TIMEOUT_SECONDS

from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import types_pb2 as types

pytestmark = [pytest.mark.kernel, pytest.mark.asyncio(loop_scope="module"), pytest.mark.long]

BARE = "mkdir -p /srv/deep; echo hi > /srv/deep/file; ln -s deep/file /srv/link; ln -s /srv/deep /srv/way; "
FORGET_TOOLS = "/bin/busybox rm /bin/tar /bin/test /bin/sh; "


@pytest.fixture
def host(shared_host: RuntimeHost) -> RuntimeHost:
    return shared_host


async def copied(host: RuntimeHost, *words: str) -> None:
    assert await host.command("cp", *words) == (0, b"", b"")


async def make(host: RuntimeHost, state: str, **config: object) -> None:
    """Make the container `box`, without a shell or tar, in a state."""
    script = f"{BARE}{FORGET_TOOLS}"
    if state == "ended":
        await host.start("box", "sh", "-c", script, **config)
        await host.wait("box")
        return
    await host.start("box", "sh", "-c", f"{script}echo ready; exec /bin/busybox sleep 1000", **config)
    await host.follow_until("box", "ready")
    if state == "paused":
        await host.stub.PauseContainer(pb.ContainerId(id="box"))


def files(folder: Path) -> list[str]:
    return sorted(str(path.relative_to(folder)) for path in folder.glob("**/*") if not path.is_dir())


@pytest.mark.parametrize("state", ["running", "paused", "ended"])
async def test_files_are_copied_in_and_out_of_any_container(host: RuntimeHost, tmp_path: Path, state: str) -> None:
    await make(host, state)
    (tmp_path / "a").write_text("a")
    await copied(host, f"{tmp_path}/a", "box:/srv/deep")
    await copied(host, "box:/srv/deep", f"{tmp_path}/copied")
    assert files(tmp_path / "copied") == ["a", "file"]


async def test_the_existing_destination_decides_where_a_copy_goes(host: RuntimeHost, tmp_path: Path) -> None:
    await make(host, "running")
    (tmp_path / "site/css").mkdir(parents=True)
    (tmp_path / "site/css/a").write_bytes(b"a")

    await copied(host, f"{tmp_path}/site", "box:/tmp")  # into a directory that is there
    await copied(host, f"{tmp_path}/site", "box:/tmp/new")  # under another name
    await copied(host, f"{tmp_path}/site/.", "box:/tmp/new")  # only what is in it
    await copied(host, f"{tmp_path}/site/css/a", "box:/tmp/file")
    await copied(host, "box:/tmp", f"{tmp_path}/copied")
    assert files(tmp_path / "copied") == ["file", "new/css/a", "site/css/a"]

    (tmp_path / "out").mkdir()
    await copied(host, "box:/tmp/site", f"{tmp_path}/out")
    await copied(host, "box:/tmp/site", f"{tmp_path}/out/new")
    await copied(host, "box:/tmp/site/.", f"{tmp_path}/out")
    await copied(host, "box:/tmp/file", f"{tmp_path}/out/file")
    assert files(tmp_path / "out") == ["css/a", "file", "new/css/a", "site/css/a"]
    code, archive, _ = await host.command("cp", "box:/tmp/site", "-")
    assert code == 0
    assert (await host.command("cp", "-", "box:/home", data=archive))[0] == 0
    await copied(host, "box:/home/site/css/a", f"{tmp_path}/again")
    assert (tmp_path / "again").read_bytes() == b"a"


async def test_a_dot_means_the_contents_of_the_working_directory(
    host: RuntimeHost, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    await make(host, "running")
    (tmp_path / "here").mkdir()
    (tmp_path / "here/a").touch()
    monkeypatch.chdir(tmp_path / "here")
    await copied(host, ".", "box:/home")
    await copied(host, "box:/home", f"{tmp_path}/copied")
    assert files(tmp_path / "copied") == ["a"]


async def test_links_are_copied_as_such_or_followed_and_written_through(host: RuntimeHost, tmp_path: Path) -> None:
    await make(host, "running")
    await copied(host, "box:/srv/link", f"{tmp_path}/link")
    assert (tmp_path / "link").readlink() == Path("deep/file")
    (tmp_path / "out").mkdir()
    await copied(host, "-L", "box:/srv/link", f"{tmp_path}/out")
    assert (tmp_path / "out/link").read_text() == "hi\n"
    (tmp_path / "text").write_text("text")
    (tmp_path / "to-text").symlink_to("text")
    await copied(host, "-L", f"{tmp_path}/to-text", "box:/srv/link")
    await copied(host, f"{tmp_path}/text", "box:/srv/way")
    await copied(host, "box:/srv/.", f"{tmp_path}/copied")
    assert (tmp_path / "copied/link").is_symlink()
    assert [(tmp_path / "copied/deep" / name).read_text() for name in ("file", "text")] == ["text", "text"]


@pytest.mark.parametrize("state", ["running", "ended"])
async def test_volumes_and_mounts_are_the_containers(host: RuntimeHost, tmp_path: Path, state: str) -> None:
    (tmp_path / "bound").mkdir()
    mounts = [
        types.Mount(type=types.VOLUME, source="data", target="/data"),
        types.Mount(type=types.BIND, source=str(tmp_path / "bound"), target="/bound", read_only=True),
    ]
    await make(host, state, mounts=mounts)
    (tmp_path / "a").write_text("a")
    (tmp_path / "bound/b").write_text("b")
    await copied(host, f"{tmp_path}/a", "box:/data")
    await copied(host, "box:/bound/b", f"{tmp_path}/b")
    assert (host.paths.volumes / "data/_data/a").read_text() == "a"
    assert (tmp_path / "b").read_text() == "b"
    code, _, stderr = await host.command("cp", f"{tmp_path}/a", "box:/bound")
    assert (code, b"Read-only" in stderr) == (1, True), stderr
    await host.remove("box", force=True)
    await host.stub.RemoveVolume(pb.RemoveVolumeRequest(name="data"))


async def test_files_are_there_before_a_container_is_started_and_while_it_is(host: RuntimeHost, tmp_path: Path) -> None:
    (tmp_path / "early").write_text("early\n")
    await host.create("box", "sh", "-c", "cat /home/early; exec sleep 1000")
    await copied(host, f"{tmp_path}/early", "box:/home")
    passwd = pb.FileRequest(id="box", path="/etc/passwd")
    start = host.stub.StartContainer(pb.ContainerId(id="box"))
    results = await asyncio.gather(start, *(host.stub.StatFile(passwd, timeout=TIMEOUT_SECONDS) for _ in range(20)))
    assert all(stat.S_ISREG(each.mode) for each in results[1:])
    assert await host.follow_until("box", "early") == ["early"]


async def test_files_keep_their_owners_in_a_container_and_on_the_node_if_that_is_asked_for(
    host: RuntimeHost, tmp_path: Path
) -> None:
    await make(host, "running")
    (tmp_path / "a").write_text("a")
    os.chown(tmp_path / "a", 1000, 1000)
    await copied(host, f"{tmp_path}/a", "box:/home")
    await copied(host, "-a", "box:/home", f"{tmp_path}/kept")
    await copied(host, "box:/home", f"{tmp_path}/own")
    assert [(tmp_path / name / "a").stat().st_uid for name in ("kept", "own")] == [1000, 0]


async def test_no_link_leads_out_of_the_container(host: RuntimeHost, tmp_path: Path) -> None:
    secret = tmp_path / "secret"
    secret.write_text("the machine's")
    up = "/".join([".."] * 12)
    links = f"mkdir -p /a; ln -s {secret} /a/absolute; ln -s {up}{secret} /a/up; ln -s {up}{tmp_path} /a/folder; "
    await host.start("box", "sh", "-c", f"{links}echo ready; exec sleep 1000")
    await host.follow_until("box", "ready")
    for source in ("/a/absolute", "/a/up", "/a/folder/secret"):
        code, out, stderr = await host.command("cp", "-L", f"box:{source}", "-")
        assert (code, out, b"could not find" in stderr) == (1, b"", True), source
    (tmp_path / "new").write_text("new")
    for target in ("/a/absolute", "/a/up", "/a/folder/secret"):
        assert (await host.command("cp", f"{tmp_path}/new", f"box:{target}"))[0] == 1, target
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w") as tar:
        for name in ("folder/secret", "../../secret", str(secret)):
            tar.addfile(tarfile.TarInfo(name))
    await host.command("cp", "-", "box:/a", data=archive.getvalue())
    assert secret.read_text() == "the machine's"


async def test_kernel_file_systems_are_left_out(host: RuntimeHost) -> None:
    await make(host, "running")
    code, archive, _ = await host.command("cp", "box:/", "-")
    assert code == 0
    with tarfile.open(fileobj=io.BytesIO(archive)) as tar:
        names = tar.getnames()
    assert {"./proc", "./dev", "./srv/deep/file"} <= set(names)
    assert not any(name.startswith(("./proc/", "./dev/", "./sys/")) for name in names)
    assert (await host.command("cp", "box:/proc/version", "-"))[0] == 1


async def test_copy_errors_are_reported(host: RuntimeHost, tmp_path: Path) -> None:
    await make(host, "ended")
    (tmp_path / "a").touch()
    for words, why in (
        (("box:/nope", str(tmp_path)), b"could not find the file /nope"),
        (("nobox:/etc", str(tmp_path)), b"no such container"),
        (("box:/etc/passwd", f"{tmp_path}/no/where"), b"no such directory"),
        (("box:/etc/passwd", f"{tmp_path}/no/"), b"no such directory"),
        (("box:/etc", f"{tmp_path}/a"), b"cannot copy a directory"),
        ((f"{tmp_path}/a", "box:/no/where"), b"no such directory: /no"),
        ((f"{tmp_path}/a", "box:/no/"), b"no such directory"),
        ((f"{tmp_path}", "box:/etc/passwd"), b"cannot copy a directory"),
        ((f"{tmp_path}/a", "box:/srv/../etc/passwd/"), b"no"),
        ((f"{tmp_path}/nope", "box:/tmp"), b"No such file"),
        (("/a", "/b"), b"CONTAINER:/path"),
        (("box:/a", "box:/b"), b"between containers is not supported"),
    ):
        code, _, stderr = await host.command("cp", *words)
        assert (code, why in stderr) == (1, True), (words, stderr)
    code, _, stderr = await host.command("cp", "-", "box:/tmp", data=b"no tar at all")
    assert (code, b"archive is broken" in stderr) == (1, True), stderr
