"""Shapes of standalone containers: many on a node, and one with many of everything."""

from functools import partial
from ipaddress import IPv4Address, IPv4Network

from lib.shapes.parts import Work, shape
from msgspec.structs import replace

from pyswarm.agent_runtime.bundle.spec_inputs import HostInfo
from pyswarm.agent_runtime.container.mounts import effective
from pyswarm.agent_runtime.container.record import ContainerRecord, Created
from pyswarm.agent_runtime.kernel.cgroups.usage_details import parse_details
from pyswarm.proto.model.networks import NetworkSpec, Subnet
from pyswarm.proto.model.objects import Network
from pyswarm.proto.model.spec import ContainerSpec, Mount
from pyswarm.proto.model.standalone import PortBinding, StandaloneEndpoint, StandaloneSpec
from pyswarm.proto.model.states import MountType
from pyswarm.worker.network.standalone.sandbox import Sandbox
from pyswarm.worker.standalone import config
from pyswarm.worker.standalone.links import link_variables
from pyswarm.worker.standalone.networks import addresses, attachments, ports, subnets
from pyswarm.worker.standalone.validation import validate

HOST = HostInfo(frozenset(), 1024, "pyswarm", cgroup_v2=True)


def _rich(size: int) -> StandaloneSpec:
    inner = ContainerSpec(
        image="web:1",
        env=tuple(f"V{n}=x" for n in range(size)),
        labels={f"l{n}": "x" for n in range(size)},
        mounts=tuple(Mount(MountType.VOLUME, "", f"/m/{n}") for n in range(size)),
        extra_hosts=tuple(f"h{n}:host-gateway" for n in range(size)),
    )
    return StandaloneSpec(
        name="web",
        container_spec=inner,
        ports=tuple(PortBinding("tcp", 1 + n) for n in range(size)),
        exposed_ports=tuple(f"{1 + n + n // 5}/udp" for n in range(size)),
        publish_all=True,
    )


def _record(id: str, spec: StandaloneSpec, declared: int = 0) -> ContainerRecord:
    image = {"Volumes": {f"/declared/{n}": {} for n in range(declared)}}
    return ContainerRecord(id, config.runtime_config(spec, id, id_range=""), Created(0.0, "sha256:0", (), image))


def _settled(record: ContainerRecord, other: ContainerRecord) -> ContainerRecord:
    made, anonymous = effective.resolve_mounts(record, lambda _: other, private="/run")
    record = replace(record, config=made, created=replace(record.created, anonymous=anonymous))
    return replace(record, mounts=effective.describe_mounts(record, HOST, str))


@shape(validate, "many of everything")
def _(size: int) -> Work:
    return partial(validate, _rich(size))


@shape(config.runtime_config, "many of everything")
def _(size: int) -> Work:
    spec = replace(_rich(size), volumes_from=tuple(f"c{n}:ro" for n in range(size)))
    return lambda: (
        config.runtime_config(config.with_ids(spec, str), "web", id_range=""),
        config.hosts_of(spec, "web", address="10.0.0.2", gateway="10.0.0.1"),
    )


@shape(effective.resolve_mounts, "many volumes of its own, of its image and of another")
def _(size: int) -> Work:
    first = _record("other", _rich(size // 2))
    record = _record("web", replace(_rich(size // 4), volumes_from=("other:ro",)), declared=size // 4)
    return partial(_settled, record, _settled(first, first))


@shape(ports.requested_ports, "many published and as many exposed")
def _(size: int) -> Work:
    return partial(ports.requested_ports, _rich(size), ())


@shape(link_variables, "many ports and variables")
def _(size: int) -> Work:
    variables = partial(link_variables, "db", own_name="web", other=_rich(size), address="10.0.0.2")
    return lambda: list(variables(image_env=(), image_ports=()))


@shape(attachments.linked_by, "a link to each of many containers")
def _(size: int) -> Work:
    present = [Sandbox(f"{n:064x}", f"web{n}", is_on_bridge=True) for n in range(size)]
    endpoint = StandaloneEndpoint("bridge", links=tuple(each.name for each in present))
    return lambda: list(attachments.linked_by(endpoint, present))


@shape(addresses.address_on, "the last free address")
def _(size: int) -> Work:
    network = Network("a" * 64, 1, spec=NetworkSpec("own"), subnets=(Subnet("10.0.0.0/8", gateway="10.0.0.1"),))
    used = {str(IPv4Address("10.0.0.2") + n) for n in range(size)}
    return partial(addresses.address_on, network, StandaloneEndpoint("own"), used)


@shape(subnets.allocate_subnets, "beside many small networks")
def _(size: int) -> Work:
    taken = {IPv4Network((int(IPv4Address("172.18.0.0")) + 4 * n, 30)): f"n{n}" for n in range(size)}
    return partial(subnets.allocate_subnets, NetworkSpec("own"), "a" * 64, taken=taken, routed=())


@shape(parse_details, "many processors, interfaces and devices")
def _(size: int) -> Work:
    def lines(form: str) -> str:
        return "".join(form.format(n) + "\n" for n in range(size))

    texts = {
        "stat": lines("cpu{} 1 2 3 4 5 6 7"),
        "memory.stat": lines("kind{} 1"),
        "net/dev": lines("eth{}:" + " 1" * 16),
        "blkio.throttle.io_serviced_recursive": lines("8:{} Read 1"),
    }
    return lambda: (parse_details(texts), parse_details({"io.stat": lines("8:{} rbytes=1 wios=2")}))
