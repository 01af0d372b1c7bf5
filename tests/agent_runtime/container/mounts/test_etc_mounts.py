"""/etc/hosts, /etc/hostname and /etc/resolv.conf as mounts: over volumes, shared, updated, and after an upgrade."""

import fcntl
import signal
from pathlib import Path

import pytest
from lib.runtime.runtime_host import RuntimeHost, runtime_host

from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.v1 import runtime_pb2 as pb
from pyswarm.proto.v1 import types_pb2 as types

pytestmark = [pytest.mark.kernel, pytest.mark.long, pytest.mark.asyncio(loop_scope="module")]

NETWORK = {"extra_hosts": ["db:10.0.0.1"], "dns_servers": ["10.1.0.1"]}
SHOW = "cat /etc/hostname; grep db /etc/hosts; grep nameserver /etc/resolv.conf"
SHOWN = ["box", "10.0.0.1\tdb", "nameserver 10.1.0.1"]


def bind(source: Path, target: str, *, read_only: bool = False) -> types.Mount:
    return types.Mount(type=types.BIND, source=str(source), target=target, read_only=read_only)


def seen_by(container: pb.Container, name: str) -> Path:
    return Path(f"/proc/{container.pid}/root/etc/{name}")


async def update(host: RuntimeHost, name: str, *, db: str, server: str) -> None:
    request = pb.UpdateContainerNetworkRequest(id=name, extra_hosts=[f"db:{db}"], dns_servers=[server])
    await host.stub.UpdateContainerNetwork(request)


@pytest.mark.parametrize("kind", [types.VOLUME, types.TMPFS])
async def test_the_files_are_mounted_on_top_of_a_mount_at_etc(shared_host: RuntimeHost, kind: int) -> None:
    mounts = [types.Mount(type=kind, target="/etc")]
    assert await shared_host.shell(SHOW, hostname="box", mounts=mounts, **NETWORK) == (0, SHOWN)


async def test_a_read_only_etc_gets_the_files_that_it_has_entries_for_even_dangling_symlinks(
    shared_host: RuntimeHost, tmp_path: Path
) -> None:
    (tmp_path / "resolv.conf").symlink_to("../run/systemd/resolve/stub-resolv.conf")
    mounts = [bind(tmp_path, "/etc", read_only=True)]
    shown = await shared_host.shell("ls /etc; grep nameserver /etc/resolv.conf", mounts=mounts, **NETWORK)
    assert shown == (0, ["resolv.conf", "nameserver 10.1.0.1"])


async def test_an_explicit_mount_of_one_file_wins(shared_host: RuntimeHost, tmp_path: Path) -> None:
    (tmp_path / "own").write_text("my db\n")
    mounts = [bind(tmp_path / "own", "/etc/hosts")]
    assert await shared_host.shell(SHOW, hostname="box", mounts=mounts, **NETWORK) == (0, ["box", "my db", SHOWN[2]])


@pytest.mark.parametrize(("read_only", "output"), [(False, ["written"]), (True, [])])
async def test_the_files_are_writable_unless_the_root_is_not_and_can_never_be_replaced(
    shared_host: RuntimeHost, read_only: bool, output: list[str]
) -> None:
    script = "exec 2>&-; echo x >>/etc/hosts && echo written; ln -sf /etc/shadow /etc/hosts"
    assert await shared_host.shell(script, read_only=read_only) == (1, output)


async def test_an_update_keeps_the_containers_edits_and_reaches_those_that_share_the_files(
    shared_host: RuntimeHost,
) -> None:
    host = shared_host
    for name in ("owner", "sharer"):
        await host.create_standalone(name, "sleep", "1000")
    owner, sharer = await host.start_in("owner", **NETWORK), await host.start_in("sharer", network_owner="owner")
    assert sharer.etc_directory == owner.etc_directory == str(host.paths.containers / "owner")
    hosts, resolv_conf = seen_by(sharer, "hosts"), seen_by(sharer, "resolv.conf")
    with hosts.open("a") as file:
        file.write("10.9.9.9 mine\n")
    await update(host, "owner", db="10.0.0.2", server="10.1.0.2")
    assert hosts.read_text().splitlines()[-3:] == ["127.0.1.1\towner", "10.9.9.9 mine", "10.0.0.2\tdb"]
    assert resolv_conf.read_text().startswith("nameserver 10.1.0.2\n")

    resolv_conf.write_text("nameserver 10.9.9.9\n")
    await update(host, "owner", db="10.0.0.3", server="10.1.0.3")
    assert resolv_conf.read_text() == "nameserver 10.9.9.9\n"

    await host.stop("owner", 0)
    await host.start_in("owner", extra_hosts=["a:10.0.0.4"])
    assert hosts.read_text().splitlines()[-2:] == ["127.0.1.1\towner", "10.0.0.4\ta"], "a start discards edits"


async def test_an_update_waits_for_no_lease_and_reads_no_huge_file(shared_host: RuntimeHost) -> None:
    await shared_host.create_standalone("odd", "sleep", "1000")
    hosts = seen_by(await shared_host.start_in("odd", **NETWORK), "hosts")
    with hosts.open("rb") as file:
        fcntl.fcntl(file, fcntl.F_SETSIG, signal.SIGURG)  # ignored by default, unlike SIGIO
        fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_RDLCK)
        with pytest.raises(FailedPrecondition, match="temporarily unavailable"):
            await update(shared_host, "odd", db="10.0.0.2", server="10.1.0.1")
    with hosts.open("r+b") as file:
        file.truncate(1 << 30)
    with pytest.raises(FailedPrecondition, match="larger than"):
        await update(shared_host, "odd", db="10.0.0.2", server="10.1.0.1")


async def test_what_a_container_does_to_etc_reaches_no_other(shared_host: RuntimeHost) -> None:
    script = "readlink /etc/mtab; stat -c %a /etc; ln -sf /changed /etc/mtab; chmod 700 /etc"
    assert [await shared_host.shell(script) for _ in range(2)] == [(0, ["/proc/mounts", "755"])] * 2


async def test_the_files_of_a_stopped_container_can_be_copied_though_its_layer_is_empty(
    shared_host: RuntimeHost,
) -> None:
    await shared_host.create_standalone("ended", "true")
    await shared_host.live("ended", **NETWORK)
    assert not list((shared_host.paths.containers / "ended/upper").iterdir())
    chunks = shared_host.stub.ReadFiles(pb.FileRequest(id="ended", path="/etc/hosts"))
    assert b"10.0.0.1\tdb" in b"".join([chunk.data async for chunk in chunks])


async def test_a_container_of_an_earlier_release_keeps_its_files_until_its_next_start(shared_host: RuntimeHost) -> None:
    host, folder = shared_host, shared_host.paths.containers / "old"
    await host.create_standalone("old", "sleep", "1000")
    await host.start_in("old")
    for name in ("hosts", "hostname", "resolv.conf", "etc-generated.json"):
        (folder / name).unlink()
    await update(host, "old", db="10.0.0.2", server="10.1.0.2")
    await host.create_standalone("sharer", "sh", "-c", SHOW, hostname="box")
    await host.live("sharer", network_owner="old", **NETWORK)
    assert await host.lines("sharer") == SHOWN

    await host.stop("old", 0)
    (folder / "upper/etc").mkdir()
    (folder / "upper/etc/hosts").write_text("10.0.0.9\tdb\n")
    assert seen_by(await host.start_in("old", **NETWORK), "hosts").read_text().endswith("10.0.0.1\tdb\n")


async def test_the_nodes_defaults_apply_where_a_container_has_no_value_of_its_own(layer: Path) -> None:
    settings = """
dns = ["10.2.0.1"]
dns-search = ["corp.test"]
dns-opts = ["ndots:3"]
default-ulimits = {nofile = {Soft = 300, Hard = 400}, core = {Soft = 0, Hard = 512}}
"""
    script = "cat /etc/resolv.conf; ulimit -n; ulimit -Hc"
    async with runtime_host(layer, settings=settings) as host:
        by_default = ["nameserver 10.2.0.1", "search corp.test", "options ndots:3", "300", "1"]
        assert await host.shell(script) == (0, by_default)
        own = {"dns_servers": ["10.1.0.1"], "dns_search": ["."], "dns_options": ["rotate"]}
        shown = await host.shell(script, ulimits=[types.Ulimit(name="nofile", soft=200, hard=200)], **own)
        assert shown == (0, ["nameserver 10.1.0.1", "options rotate", "200", "1"])


async def test_a_container_on_the_hosts_network_gets_the_hosts_names(shared_host: RuntimeHost) -> None:
    _, lines = await shared_host.shell("cat /etc/hosts", hostname="box", network_namespace="host")
    assert lines == [*Path("/etc/hosts").read_text().splitlines(), "127.0.1.1\tbox"]
