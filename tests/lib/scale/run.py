"""One scale run on a cluster of a given size: join, fill, rest, update, failures.

`measure` returns the figures of one size; docs/reference/performance.md explains them.
"""

import asyncio
import itertools
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from lib.scale.figures import HEADER, PHASES, Phase, figures_of, print_calls
from lib.scale.fleet import Fleet, fleet
from lib.scale.managers import Managers, first_manager
from lib.scale.probe import Probe

from pyswarm.common.rpc.client import open_unix_channel
from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.errors import NotLeader, SwarmError, Unavailable
from pyswarm.proto.model.networks import NetworkReference, NetworkSpec, Subnet
from pyswarm.proto.model.resources import Resources
from pyswarm.proto.model.spec import (
    ContainerSpec,
    ReplicatedMode,
    ResourceRequirements,
    ServiceMode,
    ServiceSpec,
    TaskSpec,
    UpdateConfig,
)
from pyswarm.proto.v1 import control_pb2 as pb
from pyswarm.proto.v1 import control_pb2_grpc, networks_pb2, networks_pb2_grpc, types_pb2

REPLICAS_OF_A_SERVICE = 500
SERVICES_PER_WRITE = 10
UPDATED_REPLICAS_MAX = 10_000
UPDATE_STEPS = 20
AT_ONCE_MIN = 5
UPDATED = "rolling"
LOOK_SECONDS = 0.5
MANY_AGENTS = 2_000
"""From this size on, the managers use longer timeouts with each other."""

FAILURES_MAX = 200


@dataclass(frozen=True)
class Size:
    agents: int
    tasks: int
    rest_seconds: float = 20.0
    failing_seconds: float = 60.0
    failures_per_minute: float = 0.01
    """Part of the agents that lose power each minute."""

    phase_timeout_seconds: float = 300.0
    """The timeout of a phase. A phase that exceeds it is the last, and the figures report that."""

    phases: tuple[str, ...] = PHASES

    networks: int = 0
    """So many networks that services are on, each on the next; none by default."""

    replicas_of_a_service: int = REPLICAS_OF_A_SERVICE
    """Of all but the one that is updated. With a network for each service, on so many nodes a network is at most."""

    @property
    def updated_replicas(self) -> int:
        return min(UPDATED_REPLICAS_MAX, self.tasks // 3)


@dataclass
class Run:
    size: Size
    managers: Managers
    fleet: Fleet
    controls: list[Any]
    probe: Probe
    phases: list[Phase] = field(default_factory=list)
    lost_tasks: int = 0
    dispatch_seconds: list[float] = field(default_factory=list)

    async def phase(self, name: str, steps: Callable[[], Awaitable[None]] | None = None) -> Phase:
        """Run a phase until it completes or times out, and record its cost. `steps` defaults to the method `name`."""
        self.probe.seconds = {}
        cpu, agents_cpu = [manager.cpu_seconds for manager in self.managers.all], self.fleet.cpu_seconds
        entries, reports, began = await self._version(), self.fleet.reports, time.monotonic()
        failure = ""
        try:
            async with asyncio.timeout(self.size.phase_timeout_seconds):
                await (steps or getattr(self, name))()
        except TimeoutError:
            how_far = f"{self.fleet.open} agents joined, {self.fleet.running} tasks run"
            failure = f"not done after {self.size.phase_timeout_seconds:g} s: {how_far}"
        except (SwarmError, AssertionError) as error:
            failure = str(error)
        await self.fleet.poll()
        seconds = time.monotonic() - began
        spent = [manager.cpu_seconds - before for manager, before in zip(self.managers.all, cpu, strict=True)]
        found = Phase(
            name=name,
            seconds=seconds,
            cpu=[round(part / seconds, 2) for part in sorted(spent, reverse=True)],
            agents_cpu=round((self.fleet.cpu_seconds - agents_cpu) / seconds, 2),
            rss_mib=[round(manager.rss_mib) for manager in self.managers.all],
            entries=await self._version() - entries,
            reports=self.fleet.reports - reports,
            api_seconds=self.probe.seconds,
            failure=failure,
        )
        self.phases.append(found)
        print(found, flush=True)
        return found

    async def _version(self) -> int:
        return max((info.applied_version for info in await self.infos()), default=0)

    async def elections(self) -> int:
        """Return how often a leader was elected after the first: the group's term grows with each election."""
        return max((info.term for info in await self.infos()), default=1) - 1

    async def infos(self) -> list[pb.Info]:
        """Return the info of the managers that respond."""
        asked = (control.GetInfo(pb.GetInfoRequest(), timeout=30) for control in self.controls)
        answers = await asyncio.gather(*asked, return_exceptions=True)
        return [answer for answer in answers if isinstance(answer, pb.Info)]

    # -- the phases

    async def join(self) -> None:
        root = (await _cluster(self.controls[0])).root_ca
        await self.fleet.join(
            self.size.agents,
            token=root.join_tokens.worker,
            root_pem=root.certificate_pem,
            managers=self.managers.addresses,
        )
        await self.fleet.until(lambda f: f.open == self.size.agents)

    async def fill(self) -> None:
        """Create all services, and wait until every task runs."""
        await self.create_services()
        await self.fleet.until(lambda f: f.running == self.size.tasks)
        self.dispatch_seconds, self.fleet.dispatch_seconds = self.fleet.dispatch_seconds, []

    async def create_services(self) -> None:
        """Create the networks, then all services on one stream of writes."""
        size = self.size
        await self._create_networks()
        specs = [self._updated(version=1)]
        left = size.tasks - size.updated_replicas
        while left > 0:
            replicas = min(size.replicas_of_a_service, left)
            specs.append(
                service(f"service-{len(specs):04}", replicas, version=1, networks=self._network_of(len(specs)))
            )
            left -= replicas
        stream = self.controls[0].Write(timeout=size.phase_timeout_seconds)
        requests = [pb.ClusterWrite(create_service=pb.CreateServiceRequest(spec=spec)) for spec in specs]
        for at in range(0, len(requests), SERVICES_PER_WRITE):
            await stream.write(pb.WriteRequest(writes=requests[at : at + SERVICES_PER_WRITE]))
            answer = await stream.read()
            failed = [result.error.message for result in answer.results if result.HasField("error")]
            assert not failed, failed
        await stream.done_writing()
        self.probe.service = specs[-1].name

    async def _create_networks(self) -> None:
        async with open_unix_channel(self.managers.all[0].paths.manager_socket) as channel:
            stub = networks_pb2_grpc.NetworksStub(channel)
            for number in range(self.size.networks):
                spec = NetworkSpec(f"network-{number}", subnets=(Subnet(f"10.{number // 4}.{number % 4 * 64}.0/18"),))
                request = networks_pb2.CreateNetworkRequest(spec=to_message(spec, types_pb2.NetworkSpec))
                await stub.CreateNetwork(request, timeout=30)

    def _network_of(self, service_number: int) -> tuple[NetworkReference, ...]:
        count = self.size.networks
        return (NetworkReference(network_name=f"network-{service_number % count}"),) if count else ()

    def _updated(self, *, version: int) -> types_pb2.ServiceSpec:
        return service(UPDATED, self.size.updated_replicas, version=version, networks=self._network_of(0))

    async def rest(self) -> None:
        await asyncio.sleep(self.size.rest_seconds)

    async def update(self) -> None:
        """Roll a new version of the biggest service out, in twenty steps, and wait until the managers call it done."""
        found = await self._service(UPDATED)
        request = pb.UpdateServiceRequest(id=found.id, version=found.version, spec=self._updated(version=2))
        await self._ask(lambda control: control.UpdateService(request, timeout=30))
        is_done = False
        while not is_done:
            await asyncio.sleep(LOOK_SECONDS)
            is_done = (await self._service(UPDATED)).update_status.state == types_pb2.UpdateState.COMPLETED

    async def _service(self, name: str) -> types_pb2.Service:
        request = pb.ListServicesRequest(ids=[name])
        answer = await self._ask(lambda control: control.ListServices(request, timeout=30))
        return answer.services[0]

    async def _ask(self, call: Callable[[Any], Awaitable[Any]]) -> Any:
        """Return the first manager's response; every failure is recorded with those of the probe."""
        for control in itertools.cycle(self.controls):
            try:
                return await call(control)
            except (Unavailable, NotLeader) as error:
                self.probe.failures.append(error.message)
                assert len(self.probe.failures) < FAILURES_MAX, self.probe.failures
                await asyncio.sleep(LOOK_SECONDS)
        raise AssertionError("unreachable: the managers come round and round")

    async def failures(self) -> None:
        """Cut the power of agents at the rate that was asked for, then wait until all tasks run again elsewhere."""
        size = self.size
        number = max(1, round(size.agents * size.failures_per_minute * size.failing_seconds / 60))
        pause = size.failing_seconds / number
        for _ in range(number):
            self.lost_tasks += await self.fleet.kill(1)
            await asyncio.sleep(pause)
        await self.fleet.until(lambda f: f.running == size.tasks)


def service(
    name: str, replicas: int, *, version: int, networks: tuple[NetworkReference, ...] = ()
) -> types_pb2.ServiceSpec:
    steps = UpdateConfig(parallelism=max(AT_ONCE_MIN, replicas // UPDATE_STEPS), monitor_seconds=1.0)
    template = TaskSpec(
        container_spec=ContainerSpec(image=f"registry:5000/app:{version}", env=("MODE=production", "PORT=8080")),
        resources=ResourceRequirements(reservations=Resources(nano_cpus=50_000_000, memory_bytes=64 << 20)),
        networks=networks,
    )
    mode = ServiceMode(replicated=ReplicatedMode(replicas=replicas))
    spec = ServiceSpec(name=name, task_template=template, mode=mode, update_config=steps)
    return to_message(spec, types_pb2.ServiceSpec)


@contextmanager
def run_folder(keep: Path | None, agents: int) -> Iterator[Path]:
    """A folder for the files and logs of one run: temporary, or a new one below `keep`."""
    if keep is not None:
        directory = keep / str(agents)
        directory.mkdir(parents=True)
        yield directory
        return
    with tempfile.TemporaryDirectory(prefix="scale-") as temporary:
        yield Path(temporary)


@asynccontextmanager
async def cluster(size: Size, directory: Path) -> AsyncIterator[Run]:
    """Three managers and the processes for the agents, with the API watched all the time."""
    async with AsyncExitStack() as stack:
        managers = stack.enter_context(first_manager(directory, is_patient=size.agents >= MANY_AGENTS))
        controls = []
        for number in range(3):
            if number:
                managers.join((await _cluster(controls[0])).root_ca.join_tokens.manager)
            channel = await stack.enter_async_context(open_unix_channel(managers.all[-1].paths.manager_socket))
            controls.append(control_pb2_grpc.ControlStub(channel))
        agents = await stack.enter_async_context(fleet(size.agents, directory))
        probe = Probe(controls)
        async with asyncio.TaskGroup() as group:
            probing = group.create_task(probe.run())
            yield Run(size, managers, agents, controls, probe)
            probing.cancel()


async def _cluster(control: Any) -> types_pb2.Cluster:
    return await control.GetCluster(pb.GetClusterRequest(), timeout=30)


async def measure(size: Size, directory: Path) -> dict[str, Any]:
    """Run a cluster of this size through its phases; print a row for each and return the figures."""
    async with cluster(size, directory) as run:
        print(f"\n{size.agents} agents, {size.tasks} tasks\n{HEADER}", flush=True)
        for name in size.phases:
            if (await run.phase(name)).failure:
                break
        print_calls(run.phases, run.probe.failures)
        return {
            "agents": size.agents,
            "tasks": size.tasks,
            "networks": size.networks,
            **figures_of(run.phases, tasks=size.tasks, dispatch_seconds=run.dispatch_seconds),
            "api_failures": len(run.probe.failures),
            "elections": await run.elections(),
            "sessions_lost": max(0, run.fleet.sessions - size.agents),
            "lost_tasks": run.lost_tasks,
        }
