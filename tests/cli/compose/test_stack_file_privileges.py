"""Privileges, devices, GPUs and tuning in a stack file."""

import pytest

from pyswarm.cli.compose import StackFile, parse_stack
from pyswarm.common.specs.formerly_ignored import KEYS, parts_of, without
from pyswarm.proto.errors import InvalidStackFile
from pyswarm.proto.model.confinement import Confinement, Device, DeviceLimits, DeviceRequest, Tuning
from pyswarm.proto.model.resources import GenericResource
from pyswarm.proto.model.spec import ContainerSpec

PROFILE = '{"defaultAction": "SCMP_ACT_ALLOW"}'


def _read(file: str) -> str:
    if file != "profile.json":
        raise FileNotFoundError(2, "No such file or directory", file)
    return PROFILE


def parsed(keys: str) -> StackFile:
    return parse_stack(
        [("f", f"services: {{web: {{image: web, {keys}}}}}")], stack="s", environment={}, read_text=_read
    )


def container(keys: str) -> ContainerSpec:
    return parsed(keys).services[0].task_template.container_spec


def test_keys_mean_what_they_mean_to_compose():
    actual = container(
        "devices: [{source: /dev/a, target: /dev/b}, a.com/b=0], device_cgroup_rules: ['c 1:* r'], uts: host,"
        "cgroup: host, security_opt: ['seccomp:profile.json', systempaths=unconfined], cpu_rt_runtime: 4ms,"
        "mem_swappiness: 0, blkio_config: {weight_device: [{path: /d, weight: 20}],"
        "device_read_bps: [{path: /d, rate: 1k}]}"
    )
    assert actual.confinement == Confinement(
        devices=(Device("/dev/a", "/dev/b"),), device_rules=("c 1:* r",), uts_namespace="host", cgroup_namespace="host",
        device_requests=(DeviceRequest("cdi", ids=("a.com/b=0",)),), seccomp=PROFILE, own_paths=True,
    )  # fmt: skip
    limits = (DeviceLimits("/d", 20, 1024),)
    assert actual.tuning == Tuning(cpu_realtime_runtime_us=4000, swappiness="0", device_limits=limits)


@pytest.mark.parametrize(("keys", "count", "reserved"), [
    ("gpus: 2", 2, 2),
    ("gpus: all", -1, 0),
    ("deploy: {resources: {reservations: {devices: [{driver: nvidia, count: 1, capabilities: [gpu]}]}}}", 1, 1),
    ("gpus: [{device_ids: ['0']}]", 0, 0),
])  # fmt: skip
def test_a_number_of_gpus_is_reserved(keys: str, count: int, reserved: int):
    template = parsed(keys).services[0].task_template
    assert [request.count for request in template.container_spec.confinement.device_requests] == [count]
    assert template.resources.reservations.generic == ((GenericResource("gpu", reserved),) if reserved else ())


@pytest.mark.parametrize("keys", [
    "privileged: perhaps", "devices: {a: b}", "devices: [fuse]", "shm_size: large", "ipc: 'service:db'",
    "pid: 'container:db'", "domainname: a b", "cgroup_parent: ../x", "security_opt: [a=b]",
    "security_opt: ['label:disable']",
])  # fmt: skip
def test_a_key_that_was_once_ignored_may_hold_anything(keys: str):
    (warning,) = parsed(keys).warnings
    assert f"services.web.{keys.partition(':')[0]} is ignored: " in warning
    assert container(keys) == container("user: ''")


@pytest.mark.parametrize("keys", ["uts: mine", "gpus: some", "cpuset: a", "device_cgroup_rules: [x]"])
def test_an_invalid_value_of_any_other_key_is_rejected(keys: str):
    with pytest.raises(InvalidStackFile):
        parsed(keys)


def test_removing_the_formerly_ignored_keys_gives_the_earlier_spec():
    rest = "gpus: 1, cpu_shares: 2, volumes: [{type: bind, source: /a, target: /b%s}]"
    full = container(
        "privileged: true, devices: [/dev/a, a.com/b=0], shm_size: 1g, ipc: host, pid: host, domainname: a,"
        "security_opt: [seccomp=unconfined, no-new-privileges=false], cgroup_parent: a, "
        + rest
        % ", bind: {create_host_path: true}"
    )
    assert tuple(parts_of(full)) == KEYS
    assert without(full, KEYS) == container(rest % "")


def test_mounts_have_composes_options():
    mounts = container(
        "tmpfs: '/r:exec,uid=7', volumes: [{type: tmpfs, target: /t, tmpfs: {mode: 0700}}, '/a:/s:rshared',"
        "{type: volume, target: /v, volume: {subpath: x}},"
        "{type: bind, source: /a, target: /b, bind: {recursive: disabled}}]"
    ).mounts
    actual = [m.tmpfs_options or m.propagation or m.subpath or m.non_recursive for m in mounts]
    assert actual == [("mode=700",), "rshared", "x", True, ("exec", "uid=7")]
