"""How the flags of `run` map to a container's spec."""

import shlex

import click
import pytest

from pyswarm.cli.commands.containers.run import run_container
from pyswarm.cli.flags.run.spec import Caller, new_container
from pyswarm.proto.errors import InvalidArgument
from pyswarm.proto.model.confinement import DeviceLimits
from pyswarm.proto.model.spec import HealthConfig, Ulimit
from pyswarm.proto.model.standalone import PortBinding, StandaloneEndpoint, StandaloneRestartPolicy, StandaloneSpec

FILES = {
    "app.env": "# defaults\r\nA=file\r\nB=file\r\n",
    "labels": "tier=web\n",
    "profile.json": '{"defaultAction": 1}',
}


def spec(line: str) -> StandaloneSpec:
    flags = run_container.make_context("run", shlex.split(line)).params
    caller = Caller({"HOME": "/home/me"}, "/home/me/app", FILES.__getitem__)
    return new_container(flags, flags["image"], flags["command"], caller)[0]


def test_words_after_the_image_are_the_containers():
    made = spec("--rm -h box web:1 sh -c --name")
    inner = made.container_spec
    assert (made.name, made.auto_remove, inner.hostname, inner.args) == ("", True, "box", ("sh", "-c", "--name"))


def test_flags_override_env_files_and_a_bare_name_inherits_its_value():
    inner = spec("--env-file app.env -e B=flag -e HOME -e UNSET --label-file labels -l a web").container_spec
    assert (inner.env, inner.labels) == (("A=file", "B=flag", "HOME=/home/me"), {"tier": "web", "a": ""})


@pytest.mark.parametrize(
    ("text", "ports"),
    [
        ("80", [("tcp", 80, "", 0, 0)]),
        ("8080:80", [("tcp", 80, "", 8080, 0)]),
        ("127.0.0.1::53/UDP", [("udp", 53, "127.0.0.1", 0, 0)]),
        ("[::1]:8080:80", [("tcp", 80, "::1", 8080, 0)]),
        ("8000-8009:80", [("tcp", 80, "", 8000, 8009)]),
        ("8000-8001:80-81", [("tcp", 80, "", 8000, 0), ("tcp", 81, "", 8001, 0)]),
        ("published=8080,target=80", [("tcp", 80, "", 8080, 0)]),
    ],
)
def test_ports_in_each_spelling(text, ports):
    assert spec(f"-p {text} web").ports == tuple(PortBinding(*each) for each in ports)


def test_network_flags_apply_to_the_first_network():
    made = spec("--network front --network name=back,alias=db --network-alias www --ip 172.18.0.9 web")
    assert made.endpoints == (StandaloneEndpoint("front", ("www",), "172.18.0.9"), StandaloneEndpoint("back", ("db",)))


def test_a_relative_source_is_resolved_against_the_working_directory():
    line = "-v ./site:/site:ro -v data:/data -v /cache --mount type=bind,src=..,dst=/up --tmpfs /run:size=1m web"
    mounts = {mount.target: mount.source for mount in spec(line).container_spec.mounts}
    assert mounts == {"/site": "/home/me/app/site", "/data": "data", "/cache": "", "/run": "", "/up": "/home/me"}


def test_limits_health_and_confinement():
    made = spec(
        "-m 64m --cpus 0.5 --restart on-failure:3 --health-cmd 'ls /' --health-interval 1.5s --ulimit nofile=8:9 "
        "--device /dev/fuse --device-read-bps /dev/sda:1mb --security-opt seccomp=profile.json --entrypoint '' web ls"
    )
    inner = made.container_spec
    assert (made.limits.memory_bytes, made.limits.nano_cpus) == (64 << 20, 500_000_000)
    assert (made.restart, made.no_entrypoint) == (StandaloneRestartPolicy("on-failure", 3), True)
    assert (inner.healthcheck, inner.ulimits) == (HealthConfig(("CMD-SHELL", "ls /"), 1.5), (Ulimit("nofile", 8, 9),))
    assert [device.source for device in inner.confinement.devices] == ["/dev/fuse"]
    assert inner.confinement.seccomp == FILES["profile.json"]
    assert inner.tuning.device_limits == (DeviceLimits("/dev/sda", read_bytes=1 << 20),)


@pytest.mark.parametrize(("flags", "ends_with_ours"), [("-i", True), ("-di", False), ("", False)])
def test_container_stdin_closes_with_the_clients_only_when_attached(flags, ends_with_ours):
    assert spec(f"{flags} web").stdin_once is ends_with_ours


@pytest.mark.parametrize(
    ("flags", "cause"),
    [
        ("-p 70000:80", "between 1 and 65535"),
        ("-p 1-3:80-81", "different length"),
        ("-p x:1:80", "invalid host address"),
        ("--expose 1:2", "--expose"),
        ("--restart sometimes", "invalid restart policy"),
        ("--restart on-failure:x", "invalid restart policy"),
        ("--rm --restart always", "AutoRemove"),
        ("-d -a stdout", "conflicting options"),
        ("-a out", "invalid --attach stream"),
        ("--no-healthcheck --health-retries 1", "conflicts"),
        ("--network a --network a", "multiple times"),
        ("--device-read-iops sda:1", "--device-read-iops"),
        ("--storage-opt inodes=9", "unknown storage option"),
    ],
)
def test_bad_flags_are_refused_with_their_cause(flags, cause):
    with pytest.raises((InvalidArgument, click.UsageError), match=cause):
        spec(f"{flags} web")
