"""BuildKit's protocols on a real node, with a client of our own and with docker 20.10's."""

import asyncio
import json
import os
from collections.abc import AsyncIterator, Callable
from pathlib import Path

import grpc
import pytest
from lib.docker_api.buildkit_client import (
    BRIDGE,
    CONTROL,
    Client,
    Packet,
    SessionServices,
    SolveOutcome,
    buildkit_client,
    details_of,
    upgraded,
)
from lib.docker_api.client import EngineClient
from lib.images.build_host import tar_of, write_files
from lib.runtime.own_node import StandaloneNode
from lib.util.timeouts import TIMEOUT_SECONDS

from pyswarm.proto.v1 import buildkit_pb2 as buildkit

pytestmark = [pytest.mark.kernel, pytest.mark.long]

LOCAL = [buildkit.Exporter(Type="local")]
COPY_ALL = "FROM scratch\nCOPY . /"
NO_NETWORK = {"force-network-mode": "none"}


@pytest.fixture
async def client(own_node: StandaloneNode) -> AsyncIterator[Client]:
    async with buildkit_client(own_node.socket("docker.sock")) as connected:
        yield connected
    assert "Traceback" not in (own_node.paths.logs / "pyswarm-engine.log").read_text()


@pytest.fixture
def engine(own_node: StandaloneNode, tmp_path: Path) -> EngineClient:
    return EngineClient(own_node.socket("docker.sock"), tmp_path)


def session_with(dockerfile: str, files: dict[str, bytes | None] | None = None, **more: object) -> SessionServices:
    return SessionServices({"dockerfile": {"Dockerfile": dockerfile.encode()}, "context": files or {}}, **more)


async def test_a_rebuild_is_cached_and_transfers_only_the_dockerfile(client: Client, engine: EngineClient) -> None:
    text = (
        "FROM busybox\nARG A\nCOPY . /c\nRUN --mount=type=secret,id=s echo $A $(cat /run/secrets/s) $(wc -c </c/d/big)"
    )
    services = session_with(text, {"d": None, "d/big": os.urandom(700_000), "empty": b""}, secrets={"s": b"hush"})
    arguments = (
        services,
        {"build-arg:A": "one", **NO_NETWORK},
        [buildkit.Exporter(Type="moby", Attrs={"name": "kit:1"})],
    )
    first = await client.build(*arguments)
    assert (first.failure, first.log_output, services.sent) == (None, b"one hush 700000\n", ["Dockerfile", "d/big"])
    assert (
        first.exporter_response["containerimage.digest"] == (await engine.ask("GET", "/images/kit:1/json")).json["Id"]
    )
    second = await client.build(*arguments)
    assert (second.exporter_response, services.sent[2:]) == (first.exporter_response, ["Dockerfile"])
    assert [step.name[:8] for step in second.progress.vertexes if step.cached] == ["[2/3] CO", "[3/3] RU"]
    assert (await engine.ask("DELETE", "/images/kit:1")).status == 200


async def test_a_failed_step_ends_the_solve_with_its_output(client: Client) -> None:
    built = await client.build(session_with("FROM busybox\nRUN echo a \\\n && exit 3"), NO_NETWORK, LOCAL)
    assert built.failure.message.startswith('process "/bin/sh -c echo a  && exit 3" did not complete')
    assert json.loads(built.failure.details[0].value)["ranges"] == [{"start": {"line": 2}, "end": {"line": 3}}]
    assert "exit code: 3" in built.progress.vertexes[-1].error


async def test_a_missing_required_ssh_agent_is_reported(client: Client) -> None:
    built = await client.build(session_with("FROM busybox\nRUN --mount=type=ssh,required true"), NO_NETWORK, LOCAL)
    assert "--ssh default" in built.failure.message


async def test_exported_files_are_sent_in_the_order_that_clients_require(client: Client) -> None:
    services = session_with(COPY_ALL, {"a": None, "a/z": b"1", "a-b": b"2", "a.c": bytes(300_000)})
    assert (await client.build(services, exporters=LOCAL)).failure is None
    assert list(services.received.items()) == [(b"a", b""), (b"a/z", b"1"), (b"a-b", b"2"), (b"a.c", bytes(300_000))]


async def test_excludes_are_applied_by_the_client_or_else_by_the_engine(client: Client) -> None:
    services = session_with("FROM scratch\nCOPY kept /", {".dockerignore": b"/tmp/\n!./tmp/x", "kept": b"1"})
    await client.build(services, exporters=LOCAL)
    assert {("exclude-patterns", "tmp"), ("exclude-patterns", "!tmp/x"), ("followpaths", "kept")} <= {
        *services.request_metadata[-1]
    }
    services = session_with(
        COPY_ALL, {".dockerignore": ".*\ngrün".encode(), "grün": None, "grün/key": b"0", "kept": b"1"}
    )
    await client.build(services, exporters=LOCAL)
    assert services.received == {b"kept": b"1"}


async def test_a_context_comes_from_the_clients_standard_input(client: Client) -> None:
    services = SessionServices({}, upload=tar_of({"Dockerfile": "FROM scratch\nCOPY f /", "f": "1"}, "w:gz"))
    await client.build(services, {"context": "http://buildkit-session/x"}, LOCAL)
    assert services.received == {b"f": b"1"}


@pytest.mark.parametrize(
    ("kind", "change", "words"),
    [
        (
            Packet.PACKET_STAT,
            lambda p: p.stat.path and setattr(p.stat, "path", b"../out"),
            "invalid or misplaced path '../out'",
        ),
        (Packet.PACKET_STAT, lambda p: p.stat.path and setattr(p.stat, "size", 9), "changed while it was being sent"),
        (Packet.PACKET_DATA, lambda p: setattr(p, "ID", 7), "a file that was not requested"),
        (Packet.PACKET_DATA, lambda p: setattr(p, "type", Packet.PACKET_FIN), "aborted the transfer"),
        (
            Packet.PACKET_DATA,
            lambda p: p.MergeFrom(Packet(type=Packet.PACKET_ERR, data=b"no rights")),
            "context: no rights",
        ),
    ],
)
async def test_a_malformed_context_fails_the_build(
    client: Client, kind: int, change: Callable[[buildkit.Packet], object], words: str
) -> None:
    def tamper(directory: str, packet: buildkit.Packet) -> buildkit.Packet:
        if directory == "context" and packet.type == kind:
            change(packet)
        return packet

    built = await client.build(session_with(COPY_ALL, {"f": b"1"}, tamper=tamper), exporters=LOCAL)
    assert words in built.failure.message


async def test_a_missing_or_huge_dockerfile_is_reported(client: Client) -> None:
    assert (
        "open Other: no such file"
        in (await client.build(session_with(""), {"filename": "Other"}, LOCAL)).failure.message
    )
    assert "larger than 4 MiB" in (await client.build(session_with("#" * (5 << 20)), exporters=LOCAL)).failure.message


async def test_a_disconnect_cancels_the_build_and_leaves_no_socket(client: Client, own_node: StandaloneNode) -> None:
    def steps() -> list[Path]:
        return list(own_node.paths.runtime.glob("containers/build-*"))

    built = SolveOutcome()
    services = session_with("FROM busybox\nRUN echo go; sleep 1000")
    building = asyncio.create_task(client.build(services, NO_NETWORK, LOCAL, into=built))
    await asyncio.wait_for(built.has_output.wait(), TIMEOUT_SECONDS)
    assert (len(steps()), list(own_node.socket("").glob("buildkit-*"))) == (1, [])
    building.cancel()
    await asyncio.wait([building])
    await asyncio.to_thread(own_node.until, lambda: not steps(), "the step's end")


def test_the_runtime_has_its_supervisors_umask_so_that_git_can_enter_its_home(own_node: StandaloneNode) -> None:
    status = own_node.host.run("cat", f"/proc/{own_node.pid_of('runtime')}/status").stdout
    assert "Umask:\t0177" not in status


async def test_status_can_be_requested_after_the_build_has_ended(client: Client) -> None:
    await asyncio.gather(
        client.call(f"{CONTROL}Solve", buildkit.SolveRequest(Ref="b")),
        client.call(f"{BRIDGE}Return", buildkit.ReturnRequest(), "b"),
    )
    call = client.channel.unary_stream(f"{CONTROL}Status")(buildkit.StatusRequest(Ref="b").SerializeToString())
    assert [each async for each in call] == []


async def test_the_cache_is_listed_and_pruned_by_filters(client: Client) -> None:
    services = session_with(COPY_ALL, {"f": b"1"})
    await client.build(services, exporters=LOCAL)
    filters = [f"type==source.local,description~={services.key}"]
    (record,) = buildkit.DiskUsageResponse.FromString(
        await client.call(f"{CONTROL}DiskUsage", buildkit.DiskUsageRequest(filter=filters))
    ).record
    for left in ([record.ID], []):
        call = client.channel.unary_stream(f"{CONTROL}Prune")(buildkit.PruneRequest(filter=filters).SerializeToString())
        assert [buildkit.UsageRecord.FromString(each).ID async for each in call] == left


async def test_an_unknown_call_is_rejected(client: Client, engine: EngineClient) -> None:
    with pytest.raises(grpc.aio.AioRpcError) as unknown:
        await client.call(f"{BRIDGE}NewContainer", buildkit.Empty())
    assert unknown.value.code() is grpc.StatusCode.UNIMPLEMENTED
    with pytest.raises(grpc.aio.AioRpcError) as garbled:
        await client.call(f"{CONTROL}Solve", b"\xff\xff")
    assert "failed to decode" in buildkit.Status.FromString(details_of(garbled.value)).message
    assert (await engine.ask("POST", "/grpc")).status == 400
    assert (await engine.ask("POST", "/session", headers={"Upgrade": "h2c"})).status == 400
    assert (await engine.ask("POST", "/build?version=2")).status == 400
    async with upgraded(engine.socket, "/grpc") as wire, asyncio.timeout(TIMEOUT_SECONDS):
        await wire.write(b"this is no HTTP/2, and the connection ends\r\n")
        while await wire.read():
            pass


async def test_debians_docker_uses_buildkit_by_default(engine: EngineClient, tmp_path: Path) -> None:
    files = {
        "Real": COPY_ALL,
        "Dockerfile": "-> Real",
        ".dockerignore": "[DR.]*\nd/no",
        "d/no": "0",
        "d/f": "1",
        "l": "-> d",
    }
    context = write_files(tmp_path / "context", files)
    os.link(context / "d/f", context / "same")
    flags = ("-o", f"{tmp_path}/out", "--cache-from", "localhost/cache")
    done = await engine.docker("build", *flags, str(context), program="/usr/bin/docker")
    assert b"[1/1] COPY . /" in done.stderr, done.stderr
    # Debian 13's Docker builds through buildx, whose --cache-from of an image causes no warning.
    is_buildx = b"using docker driver" in done.stderr
    assert (b"WARNING: --cache-from has no effect" in done.stderr) != is_buildx, done.stderr
    out = tmp_path / "out"
    assert sorted(str(path.relative_to(out)) for path in out.rglob("*")) == ["d", "d/f", "l", "same"]
    assert ((out / "same").read_text(), (out / "l").readlink()) == ("1", Path("d"))
    done = await engine.docker("build", "-q", "-", stdin=tar_of({"Dockerfile": COPY_ALL}), program="/usr/bin/docker")
    assert (await engine.ask("DELETE", f"/images/{done.stdout.decode().strip()}")).status == 200
