"""The `Local` service for standalone containers, on a real node that belongs to no cluster."""

import asyncio
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from itertools import islice, permutations

import pytest
from lib.runtime.own_node import IMAGE, StandaloneNode, busybox_image
from lib.runtime.standalone_containers import STAYS, StandaloneClient, a_spec, own_containers
from lib.util.timeouts import TIMEOUT_SECONDS

from pyswarm.proto.errors import AlreadyExists, FailedPrecondition, InvalidArgument, NotFound, SwarmError
from pyswarm.proto.model.confinement import Confinement
from pyswarm.proto.model.spec import HealthConfig, Mount
from pyswarm.proto.model.standalone import PortBinding, StandaloneEndpoint
from pyswarm.proto.model.states import MountType
from pyswarm.proto.v1 import local_pb2 as pb
from pyswarm.proto.v1 import runtime_pb2, types_pb2

pytestmark = pytest.mark.kernel


@pytest.fixture
async def own(own_node: StandaloneNode) -> AsyncIterator[StandaloneClient]:
    async with own_containers(own_node) as containers:
        yield containers


async def ended(own: StandaloneClient, id: str) -> int:
    """Start it, and return its exit code."""
    end = await own.waiting(id, "next-exit")
    await own.start(id)
    return await end


@pytest.mark.long
async def test_a_container_restarts_with_its_files_and_is_found_by_id_name_and_prefix(own: StandaloneClient):
    id = await own.create(a_spec("hostname; echo x >> /n; exit $(wc -l < /n)", name="/counter"))
    assert [await ended(own, name) for name in (id, "counter", id[:8])] == [1, 2, 3]
    assert await own.output(id) == [id[:12]] * 3
    assert await (await own.waiting(id)) == 3
    assert (await own.stop(id)).nothing_to_do
    await own.remove("/counter")
    with pytest.raises(NotFound, match=r"^No such container: counter"):
        await own.get("counter")


@pytest.mark.long
async def test_a_password_in_the_environment_is_deleted_with_its_container(
    own: StandaloneClient, own_node: StandaloneNode
):
    def files_with_it() -> str:
        return own_node.host.run("grep", "-rlsD", "skip", "open-sesame", str(own_node.host.state), check=False).stdout

    id = await own.run(a_spec(container={"env": ("PASSWORD=open-sesame",)}))
    assert files_with_it()
    await own.remove(id, force=True)
    own_node.until(lambda: not files_with_it(), "the password to be in no file")


async def test_a_name_is_taken_until_its_container_is_renamed(own: StandaloneClient):
    first, nameless = await own.create(a_spec(name="taken")), await own.create(a_spec())
    assert "_" in (await own.get(nameless)).spec.name
    with pytest.raises(AlreadyExists, match=f'"/taken" is already in use by container "{first}"'):
        await own.local.RenameOwnContainer(pb.RenameOwnContainerRequest(container=nameless, name="taken"))
    await own.local.RenameOwnContainer(pb.RenameOwnContainerRequest(container="taken", name="other"))
    assert (await own.runtime_container(first)).config.name == "other"
    made = await asyncio.gather(*(own.create(a_spec(name="taken")) for _ in range(3)), return_exceptions=True)
    assert sorted(type(each).__name__ for each in made) == ["AlreadyExists", "AlreadyExists", "str"]


async def test_a_container_that_cannot_be_created_leaves_nothing(own: StandaloneClient):
    before = await own.ids()
    with pytest.raises(NotFound, match=r"^No such image: absent:latest"):
        await own.create(a_spec(container={"image": "absent"}, name="again"))
    with pytest.raises(InvalidArgument, match=r"^No such container: unknown"):
        await own.create(a_spec(volumes_from=("unknown",), name="again"))
    assert await own.ids() == before
    await own.create(a_spec(name="again"))


async def test_a_user_namespace_is_refused_on_the_hosts_network_through_another_container(own: StandaloneClient):
    owner = await own.create(a_spec(endpoints=(StandaloneEndpoint("host"),)))
    joining = a_spec(container={"user_namespace": "auto"}, endpoints=(StandaloneEndpoint(f"container:{owner}"),))
    with pytest.raises(InvalidArgument, match="cannot be combined with the host's network"):
        await own.create(joining)


async def test_removing_a_running_container_requires_force(own: StandaloneClient):
    id = await own.run(a_spec())
    assert (await own.start(id)).nothing_to_do
    await own.runtime.PauseContainer(runtime_pb2.ContainerId(id=id))
    with pytest.raises(FailedPrecondition, match="try unpause instead"):
        await own.start(id)
    with pytest.raises(FailedPrecondition, match=f"^You cannot remove a running container {id}"):
        await own.remove(id)
    ends = [await own.waiting(id, condition) for condition in ("not-running", "next-exit", "removed")]
    await own.remove(id, force=True)
    assert [await end for end in ends] == [137] * 3
    with pytest.raises(NotFound):
        await own.runtime_container(id)


async def test_auto_remove_deletes_container_and_volumes_after_an_exit_or_a_failed_start(own: StandaloneClient):
    volume = {"mounts": (Mount(MountType.VOLUME, target="/data"),)}
    id = await own.create(a_spec("exit 7", container=volume, auto_remove=True))
    name = (await own.runtime_container(id)).mounts[0].mount.source
    end = await own.waiting(id, "removed")
    await own.start(id)
    assert await end == 7
    assert name not in [each.name for each in (await own.runtime.ListVolumes(runtime_pb2.ListVolumesRequest())).volumes]

    failing = await own.create(a_spec(container={"args": ("absent",)}, auto_remove=True))
    end = await own.waiting(failing, "removed")
    with pytest.raises(FailedPrecondition, match="not found"):
        await own.start(failing)
    assert await end == 127
    assert (await own.ids()).isdisjoint({id, failing})


async def test_a_failed_start_leaves_the_container_created_whatever_its_policy(own: StandaloneClient):
    id = await own.create(a_spec(restart="always", container={"args": ("absent",)}))
    with pytest.raises(FailedPrecondition):
        await own.start(id)
    assert ((await own.runtime_container(id)).state, (await own.get(id)).is_restarting) == (runtime_pb2.CREATED, False)


async def test_on_failure_gives_up_after_its_attempts(own: StandaloneClient):
    id = await own.run(a_spec("echo tried; exit 1", restart="on-failure:2"))
    await own.until(lambda: own.output(id), lambda lines: len(lines) == 3)
    assert await (await own.waiting(id)) == 1
    found = await own.get(id)
    assert (found.restart_count, found.is_restarting) == (2, False)


async def test_a_container_shows_as_restarting_until_its_last_run_has_begun(own: StandaloneClient):
    id = await own.run(a_spec("echo tried; exit 1", restart="on-failure:1"))
    async with asyncio.timeout(TIMEOUT_SECONDS):
        while not (found := await own.get(id)).restart_count or found.is_restarting:
            pass
    seen = await own.runtime_container(id)
    assert seen.state == runtime_pb2.CONTAINER_RUNNING or await own.output(id) == ["tried"] * 2


async def test_link_variables_are_recomputed_at_each_start(own: StandaloneClient):
    await own.run(a_spec(name="db", exposed_ports=("5432/tcp",), container={"env": ("WORD=hush", "HOME=/db")}))
    address = (await own.get("db")).links[0].address.partition("/")[0]
    linked = StandaloneEndpoint("bridge", links=("db:my-db",))
    script = "echo $MY_DB_NAME $MY_DB_PORT $MY_DB_PORT_5432_TCP_PORT $MY_DB_ENV_WORD $MY_DB_ENV_HOME"
    id = await own.create(a_spec(script, name="web", endpoints=(linked,), container={"env": ("MY_DB_ENV_WORD=own",)}))
    await ended(own, id)
    await own.local.RenameOwnContainer(pb.RenameOwnContainerRequest(container=id, name="www"))
    await ended(own, id)
    assert await own.output(id) == [f"/{name}/my-db tcp://{address}:5432 5432 own" for name in ("web", "www")]


@pytest.mark.long
@pytest.mark.parametrize("how", ["stop", "kill", "kill TERM", "stop past the worker"])
async def test_a_restart_policy_survives_other_signals_and_ends_with_a_stop_or_kill(own: StandaloneClient, how: str):
    id = await own.run(a_spec(restart="always"))
    await own.kill(id, "USR1")
    await own.until_runs(id, 2)
    end = await own.waiting(id)
    if how == "stop past the worker":
        await own.runtime.StopContainer(runtime_pb2.StopContainerRequest(id=id, use_default_grace=True))
    else:
        await (own.stop(id) if how == "stop" else own.kill(id, how[5:]))
    assert await end == (137 if how == "kill" else 3)
    found = await own.get(id)
    assert (found.restart_count, found.is_restarting) == (1, False)
    with pytest.raises(FailedPrecondition, match="is not running"):
        await own.kill(id)


async def test_a_restart_keeps_a_container_with_auto_remove_and_emits_an_event(own: StandaloneClient):
    id, since = await own.run(a_spec(auto_remove=True)), time.time()
    await own.local.RestartOwnContainer(pb.StopOwnContainerRequest(container=id))
    await own.until_runs(id, 2)
    events = own.runtime.WatchEvents(runtime_pb2.WatchEventsRequest(since=since, until=time.time(), all_kinds=True))
    actions = [event.action async for event in events if id in (event.id, event.attributes.get("container"))]
    assert [action for action in actions if action != "stop"] == [
        "kill",
        "die",
        "disconnect",
        "connect",
        "start",
        "restart",
    ]


async def test_a_container_removed_directly_in_the_runtime_is_forgotten(own: StandaloneClient):
    id = await own.run(a_spec(restart="always", name="doomed"))
    end = await own.waiting(id, "removed")
    await own.runtime.RemoveContainer(runtime_pb2.RemoveContainerRequest(id=id, force=True))
    assert await end == 137
    await own.create(a_spec(name="doomed"))


async def test_concurrent_callers_leave_worker_runtime_and_network_consistent(own: StandaloneClient):
    id = await own.create(a_spec("sleep 1000", restart="always", container={"stop_grace_period_seconds": 0}))
    restart = pb.StopOwnContainerRequest(container=id)
    calls = [
        lambda: own.start(id),
        lambda: own.stop(id),
        lambda: own.kill(id),
        lambda: own.local.RestartOwnContainer(restart),
    ]
    for order in islice(permutations(calls), 0, None, 4):
        for outcome in await asyncio.gather(*(awaited(call) for call in order), return_exceptions=True):
            assert not isinstance(outcome, Exception) or "is not running" in str(outcome)
        runs = (await own.runtime_container(id)).state == runtime_pb2.CONTAINER_RUNNING
        assert bool((await own.get(id)).links[0].address) == runs
        assert (await own.stop(id)).nothing_to_do != runs


async def awaited(call: Callable[[], Awaitable[object]]) -> object:
    return await call()


async def test_an_update_changes_only_the_given_fields(own: StandaloneClient):
    id = await own.run(a_spec())
    limits, restart = types_pb2.Resources(pids=50), pb.StandaloneRestartPolicy(name="always")
    await own.local.UpdateOwnContainer(pb.UpdateOwnContainerRequest(container=id, limits=limits))
    await own.local.UpdateOwnContainer(pb.UpdateOwnContainerRequest(container=id, restart=restart))
    with pytest.raises(InvalidArgument, match="Minimum memory limit"):
        await own.local.UpdateOwnContainer(pb.UpdateOwnContainerRequest(container=id, limits={"memory_bytes": 5}))
    await own.kill(id, "USR1")
    await own.until_runs(id, 2)
    assert ((await own.get(id)).spec.limits, (await own.runtime_container(id)).limits) == (limits, limits)


async def test_shared_volumes_and_namespaces_survive_a_rename_of_their_owner(own: StandaloneClient):
    volume = {"mounts": (Mount(MountType.VOLUME, target="/data"),)}
    await own.run(a_spec(f"echo kept > /data/file; {STAYS}", container=volume, name="owner"))
    shares = {"confinement": Confinement(pid_namespace="container:owner")}
    script = "cat /data/file && until pidof sleep; do :; done"  # the owner reports that it is up before it sleeps
    id = await own.create(a_spec(script, container=shares, volumes_from=("owner:ro",)))
    await own.local.RenameOwnContainer(pb.RenameOwnContainerRequest(container="owner", name="former"))
    assert (await ended(own, id), (await own.output(id))[0]) == (0, "kept")


@pytest.mark.long
async def test_health_is_known_from_the_start_and_follows_the_images_check(
    own: StandaloneClient, own_node: StandaloneNode
):
    own_node.load(busybox_image(Healthcheck={"Test": ["CMD-SHELL", "echo asked; mkdir /once"]}), "checked:1")
    check = HealthConfig(interval_seconds=0.05, retries=2)
    id, since = (
        await own.create(a_spec(container={"image": "checked:1", "healthcheck": check})),
        time.time(),
    )
    await own.start(id)
    assert (await own.runtime_container(id)).health.status

    async def actions() -> list[str]:
        events = own.runtime.WatchEvents(runtime_pb2.WatchEventsRequest(since=since, until=time.time()))
        return [event.action async for event in events if event.id == id]

    # Probes may fail before the file is there, too.
    await own.until(actions, lambda events: "health_status: healthy" in events)
    await own.until(
        lambda: own.runtime_container(id),
        lambda seen: seen.health.status == "unhealthy" and seen.health.probes[-1].output.startswith("asked\n"),
    )
    restarted = time.time()
    await own.local.RestartOwnContainer(pb.StopOwnContainerRequest(container=id, grace_seconds=0))
    assert all(probe.started_at > restarted for probe in (await own.runtime_container(id)).health.probes)
    await own.remove(id, force=True)
    own_node.pyswarm("image", "rm", "checked:1")


async def test_a_network_setup_error_is_recorded_until_the_next_start(own: StandaloneClient):
    spec = a_spec(ports=(PortBinding("tcp", 80, host_port=8079),))
    first, second = await own.run(spec), await own.create(spec)
    with pytest.raises(SwarmError, match="port is already allocated"):
        await own.start(second)
    seen = await own.runtime_container(second)
    assert (seen.state, seen.exit_code, "port is already allocated" in seen.error) == (runtime_pb2.CREATED, 128, True)
    await own.stop(first)
    await own.start(second)
    seen = await own.runtime_container(second)
    assert (seen.state, seen.exit_code, seen.error) == (runtime_pb2.CONTAINER_RUNNING, 0, "")


@pytest.mark.long
@pytest.mark.parametrize("check", ["--health-http=80/group", "--health-tcp=80"])
@pytest.mark.parametrize("network", ["bridge", "none"])
async def test_http_and_tcp_checks_report_the_containers_health(
    own: StandaloneClient, own_node: StandaloneNode, check: str, network: str
):
    flags = ("-d", "--network", network, check, "--health-interval=50ms", "--health-retries=1")
    id = own_node.pyswarm("run", *flags, IMAGE, "sh", "-c", "httpd -h /etc; exec sleep 1000").strip()
    own.made.append(id)
    await own.until(lambda: own.runtime_container(id), lambda seen: seen.health.status == "healthy")
    # The oldest is the listener. The others each serve a check, and may end before a signal reaches them.
    own_node.pyswarm("exec", id, "sh", "-c", "kill $(pidof httpd | xargs -n 1 | sort -n | head -n 1)")
    await own.until(lambda: own.runtime_container(id), lambda seen: seen.health.status == "unhealthy")
