"""The body of a create becomes a spec, and inspect gives it back. Words are those of Docker 20.10 or later."""

from contextlib import suppress
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from lib.harness.examples import examples
from msgspec.structs import replace

from pyswarm.common.docker_api.container_body.create import parse_create_request
from pyswarm.common.docker_api.container_body.limits import updated_limits
from pyswarm.common.docker_api.container_json import inspect_json
from pyswarm.common.docker_api.container_state import ContainerView
from pyswarm.common.docker_api.json_object import JsonObject
from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.confinement import READONLY_PATHS
from pyswarm.proto.model.resources import PIDS_MAX, Resources
from pyswarm.proto.model.standalone import PortBinding, StandaloneContainer, StandaloneEndpoint, StandaloneSpec
from pyswarm.proto.v1 import local_pb2
from pyswarm.proto.v1 import runtime_pb2 as pb

MIB = 1 << 20
HOST: dict[str, Any] = {
    "Binds": ["/srv:/srv:ro,rslave", "data:/data:nocopy"], "Tmpfs": {"/run": "size=1048576,exec"},
    "Mounts": [{"Type": "volume", "Source": "nfs", "Target": "/nfs", "VolumeOptions": {"Labels": {"a": "b"}}}],
    "LogConfig": {"Type": "local", "Config": {"max-size": "1m"}}, "NetworkMode": "front",
    "PortBindings": {"80/tcp": [{"HostIp": "127.0.0.1", "HostPort": "8000-8010"}, {"HostIp": "", "HostPort": ""}]},
    "RestartPolicy": {"Name": "on-failure", "MaximumRetryCount": 3}, "VolumesFrom": ["db:ro"], "ConsoleSize": [24, 80],
    "Annotations": {"a": "b"}, "CapAdd": ["NET_ADMIN"], "CapDrop": ["MKNOD"], "CgroupnsMode": "host",
    "Dns": ["192.0.2.1"], "DnsOptions": ["ndots:2"], "DnsSearch": ["example.test"], "ExtraHosts": ["db:192.0.2.2"],
    "GroupAdd": ["5"], "IpcMode": "shareable", "OomScoreAdj": 5, "PidMode": "host", "PublishAllPorts": True,
    "ReadonlyRootfs": True, "SecurityOpt": ["seccomp=unconfined", "no-new-privileges"], "UTSMode": "host",
    "ShmSize": MIB, "Sysctls": {"net.core.somaxconn": "9"}, "CpuShares": 5, "Memory": 64 * MIB, "MemorySwap": 96 * MIB,
    "CgroupParent": "mine", "BlkioWeight": 20, "BlkioWeightDevice": [{"Path": "/dev/a", "Weight": 30}],
    "BlkioDeviceReadBps": [{"Path": "/dev/a", "Rate": 1}], "BlkioDeviceWriteIOps": [{"Path": "/dev/b", "Rate": 2}],
    "CpuPeriod": 50000, "CpuQuota": 25000, "CpusetCpus": "0", "CpusetMems": "0", "MemoryReservation": 8 * MIB,
    "Devices": [{"PathOnHost": "/dev/fuse", "PathInContainer": "/dev/f", "CgroupPermissions": "r"}],
    "DeviceCgroupRules": ["c 1:2 r"], "MemorySwappiness": 0, "OomKillDisable": True, "PidsLimit": 50, "Init": True,
    "DeviceRequests": [{"Driver": "", "Count": -1, "DeviceIDs": None, "Capabilities": [["gpu"]], "Options": {}}],
    "Ulimits": [{"Name": "nofile", "Hard": 2, "Soft": 1}], "MaskedPaths": ["/proc/a"], "ReadonlyPaths": [],
}  # fmt: skip
CONFIG: dict[str, Any] = {
    "Image": "web:1", "Hostname": "www", "Domainname": "example.test", "User": "5", "Tty": True, "OpenStdin": True,
    "StdinOnce": True, "Env": ["A=1", "B"], "Cmd": ["x"], "Entrypoint": ["y"], "WorkingDir": "/w", "Labels": {"a": "b"},
    "Volumes": {"/cache": {}}, "ExposedPorts": {"80/tcp": {}}, "StopSignal": "HUP", "StopTimeout": -1,
    "Healthcheck": {"Test": ["CMD", "true"], "Interval": 10**9, "StartInterval": 10**6, "Retries": 2},
}  # fmt: skip


def read(host: object = None, version: tuple[int, int] = (1, 44), **config: object) -> StandaloneSpec:
    return parse_create_request(JsonObject({"Image": "x", **config, "HostConfig": host}), name="/web", version=version)[
        0
    ]


def inspected(spec: StandaloneSpec, **image: object) -> dict[str, Any]:
    own = to_message(StandaloneContainer("a" * 64, spec), local_pb2.StandaloneContainer)
    return inspect_json(ContainerView(pb.Container(id=own.id), own), image)


@pytest.mark.parametrize("is_kept", [True, False], ids=["as it was sent", "from the spec alone"])
def test_inspect_returns_every_field(is_kept: bool) -> None:
    spec = read(HOST, **CONFIG)
    output = inspected(spec if is_kept else replace(spec, as_sent=""))
    assert {name: output["HostConfig"][name] for name in HOST} == HOST
    assert {name: output["Config"][name] for name in CONFIG} == CONFIG


def test_inspect_output_creates_the_same_container() -> None:
    spec = read(HOST, **CONFIG)
    output = inspected(spec)
    assert replace(read(output["HostConfig"], **output["Config"]), as_sent="") == replace(spec, as_sent="")


def test_a_bare_container_has_dockers_defaults() -> None:
    spec = read()
    inner = spec.container_spec
    assert (spec.name, spec.endpoints, spec.limits) == (
        "web",
        (StandaloneEndpoint("bridge"),),
        Resources(pids=PIDS_MAX),
    )
    assert (inner.new_privileges, inner.confinement, inner.tuning, inner.stop_grace_period_seconds) == (
        True,
        None,
        None,
        10,
    )


def test_the_image_supplies_missing_values() -> None:
    image = {
        "Env": ["A=0", "C=3"],
        "Cmd": ["sh"],
        "Labels": {"i": "1"},
        "Healthcheck": {"Test": ["NONE"], "Retries": 9},
    }
    output = inspected(read(Env=["A=1"], Healthcheck={"Test": ["CMD", "x"]}), **image)["Config"]
    assert (output["Env"], output["Cmd"], output["Labels"]) == (["A=1", "C=3"], ["sh"], {"i": "1"})
    assert output["Healthcheck"] == {"Test": ["CMD", "x"], "Retries": 9}
    assert inspected(read(Entrypoint="env"), **image)["Config"]["Cmd"] is None


@pytest.mark.parametrize(
    ("host", "words"),
    [
        ({"Memory": 5}, "Minimum memory limit allowed is 6MB"),
        ({"Memory": "x"}, "HostConfig.Memory"),
        ({"MemorySwap": 9 * MIB}, "You should always set the Memory limit"),
        ({"Memory": 64 * MIB, "MemorySwap": 9 * MIB}, "Minimum memoryswap limit should be larger"),
        ({"RestartPolicy": {"Name": "x"}}, "invalid restart policy 'x'"),
        ({"RestartPolicy": {"Name": "always", "MaximumRetryCount": 2}}, "maximum retry count cannot be used"),
        ({"RestartPolicy": {"Name": "always"}, "AutoRemove": True}, "can't create 'AutoRemove' container"),
        ({"Runtime": "x"}, "Unknown runtime specified x"),
        ({"Isolation": "hyperv"}, "linux only supports 'default'"),
        ({"StorageOpt": {"inodes": "9"}}, "storage option"),
        ({"UsernsMode": "private"}, "userns"),
        ({"PortBindings": {"80/tcp": [{"HostPort": "x"}]}}, 'invalid port specification: "x"'),
        ({"PortBindings": {"1-65535": [{}, {}, {}]}}, "ports are specified"),
        ({"NetworkMode": "container:b", "Dns": ["192.0.2.1"]}, "conflicting options: dns and the network mode"),
        ({"Binds": ["/a:/x", "/b:/x/"]}, "Duplicate mount point: /x"),
        ({"Mounts": [{"Type": "npipe", "Target": "/x"}]}, "mount type unknown"),
        ({"Mounts": [{"Type": "volume", "Target": "/x", "BindOptions": {}}]}, "field BindOptions must not be"),
    ],
)
def test_invalid_host_config_is_rejected_by_name(host: dict[str, Any], words: str) -> None:
    with pytest.raises(InvalidArgument, match=words):
        read(host)


def test_ports_on_the_nodes_network_are_dropped_with_a_warning() -> None:
    body = JsonObject({"image": "x", "hostconfig": {"networkmode": "host", "PortBindings": {"80": [{}]}}})
    spec, warnings = parse_create_request(body, name="", version=(1, 41))
    assert (spec.ports, warnings) == ((), ["Published ports are discarded when using host network mode"])


def test_a_port_without_protocol_and_number_is_tcp_on_any_free_one() -> None:
    assert read({"PortBindings": {"80": [{}], "81/udp": None}}).ports == (PortBinding("tcp", 80),)


def test_several_networks_need_1_44_and_the_mode_comes_first() -> None:
    both = {"EndpointsConfig": {"back": None, "front": {"Aliases": ["www"]}}}
    spec = read({"NetworkMode": "front", "Links": ["/db:/web/base"]}, NetworkingConfig=both)
    assert spec.endpoints == (StandaloneEndpoint("front", ("www",), links=("db:base",)), StandaloneEndpoint("back"))
    with pytest.raises(InvalidArgument, match="cannot be connected to network endpoints: back, front"):
        read(None, (1, 43), NetworkingConfig=both)


def test_a_read_only_mount_is_recursive_from_1_44_on() -> None:
    mounts = [read({"Binds": ["/a:/a:ro"]}, version).container_spec.mounts[0] for version in ((1, 43), (1, 44))]
    assert [mount.read_only_non_recursive for mount in mounts] == [True, False]


def test_a_mount_overrides_an_anonymous_volume_at_the_same_path() -> None:
    mounts = read({"Binds": ["data:/a"]}, Volumes={"/a/": {}, "/b": {}}).container_spec.mounts
    assert [(mount.source, mount.target) for mount in mounts] == [("data", "/a"), ("", "/b")]


def test_one_list_of_paths_leaves_the_other_at_its_default() -> None:
    shut = read({"MaskedPaths": []}).container_spec.confinement
    assert shut is not None
    assert (shut.own_paths, shut.masked_paths, shut.read_only_paths) == (True, (), READONLY_PATHS)


def test_an_update_keeps_the_sum_of_memory_and_swap_unless_it_names_one() -> None:
    old = read({"Memory": 64 * MIB, "PidsLimit": 9}).limits
    assert updated_limits(JsonObject({"Memory": 128 * MIB}), old) == Resources(0, 128 * MIB, 9)
    assert updated_limits(JsonObject({"MemorySwap": -1, "PidsLimit": 0}), old) == Resources(
        0, 64 * MIB, PIDS_MAX, (), -1
    )
    with pytest.raises(InvalidArgument, match="update the memoryswap at the same time"):
        updated_limits(JsonObject({"Memory": 129 * MIB}), old)


_INNER = st.sampled_from(["Type", "Target", "Source", "Name", "Path", "Rate", "HostPort", "Capabilities", "80/tcp"])
_VALUES = st.recursive(
    st.none() | st.booleans() | st.integers(-2, 2**64) | st.sampled_from(["", "/a", "bind", "tmpfs", "1-2", "a:b"]),
    lambda inner: st.lists(inner, max_size=2) | st.dictionaries(_INNER, inner, max_size=3),
    max_leaves=4,
)


@pytest.mark.long
@settings(max_examples=examples(60))
@given(st.sampled_from([*HOST, *CONFIG]), _VALUES)
def test_any_value_of_any_field_is_rejected_or_can_be_inspected(member: str, value: object) -> None:
    with suppress(InvalidArgument):
        assert inspected(read({member: value}, **{member: value}))["Name"] == "/web"
