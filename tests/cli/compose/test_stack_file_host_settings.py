"""DNS servers, extra hosts, sysctls and ulimits in a stack file."""

import re

import pytest

from pyswarm.cli.compose import StackFile, parse_stack
from pyswarm.proto.errors import InvalidArgument, InvalidStackFile
from pyswarm.proto.model.resources import PIDS_MAX
from pyswarm.proto.model.spec import ContainerSpec, LogDriver, Ulimit


def parsed(*lines: str) -> StackFile:
    text = "services:\n  web:\n    image: web:1\n" + "".join(f"    {line}\n" for line in lines)
    return parse_stack([("shop.yaml", text)], stack="shop", environment={})


def web(*lines: str) -> ContainerSpec:
    return parsed(*lines).services[0].task_template.container_spec


@pytest.mark.parametrize("written", ["dns: 10.0.0.53", "dns: [10.0.0.53]"])
def test_a_single_dns_server_needs_no_list(written: str):
    assert web(written, "dns_search: [a.org, b.org]", "dns_opt: [ndots:2]").dns_servers == ("10.0.0.53",)


@pytest.mark.parametrize(
    "written", ['extra_hosts: ["db:10.0.0.5"]', "extra_hosts: [db=10.0.0.5]", "extra_hosts: {db: 10.0.0.5}"]
)
def test_hosts_are_read_in_every_spelling(written: str):
    assert web(written).extra_hosts == ("db:10.0.0.5",)


def test_the_node_itself_may_be_an_extra_host():
    assert web("extra_hosts: [host.docker.internal:host-gateway]").extra_hosts == ("host.docker.internal:host-gateway",)


@pytest.mark.parametrize("written", ["sysctls: {net.core.somaxconn: 1024}", "sysctls: [net.core.somaxconn=1024]"])
def test_kernel_settings_are_read_in_every_spelling(written: str):
    assert web(written).sysctls == {"net.core.somaxconn": "1024"}


@pytest.mark.parametrize(("written", "allowed", "warned_of"), [
    ("no-new-privileges:false", True, ""), ("no-new-privileges=false", True, ""), ("no-new-privileges", False, ""),
    ("no-new-privileges:true", False, ""), ("label:disable", False, "label:disable"),
])  # fmt: skip
def test_new_privileges_are_allowed_by_a_security_option(written: str, allowed: bool, warned_of: str):
    found = parsed(f"security_opt: ['{written}']")
    assert found.services[0].task_template.container_spec.new_privileges is allowed
    assert bool(found.warnings) == bool(warned_of)
    assert warned_of in "".join(found.warnings)


@pytest.mark.parametrize(("written", "limit"), [("{pids: 9}", 9), ("{pids: 0}", PIDS_MAX), ("{}", 0)])
def test_no_limit_of_processes_is_written_as_0(written: str, limit: int):
    template = parsed(f"deploy: {{resources: {{limits: {written}}}}}").services[0].task_template
    assert template.resources.limits.pids == limit


def test_limits_are_one_number_or_two():
    ulimits = web("ulimits: {nproc: 65535, nofile: {soft: 20000, hard: 40000}}").ulimits
    assert ulimits == (Ulimit("nproc", 65535, 65535), Ulimit("nofile", 20000, 40000))


@pytest.mark.parametrize(
    ("written", "message"),
    [
        ("sysctls: {kernel.panic: 1}", r"services\.web.*sysctl 'kernel.panic' is not namespaced"),
        ("ulimits: {nofile: {soft: 5}}", "needs soft and hard"),
        ("ulimits: {nofile: many}", "must be a whole number"),
        ("extra_hosts: [db]", "invalid extra host 'db'"),
    ],
)
def test_invalid_settings_are_rejected(written: str, message: str):
    with pytest.raises((InvalidStackFile, InvalidArgument), match=message):
        web(written)


def test_tty_and_stdin_open_are_read():
    container = web("tty: true", "stdin_open: true", "oom_score_adj: -7")
    assert (container.tty, container.open_stdin, container.oom_score_adj) == (True, True, -7)
    assert parsed("tty: true", "stdin_open: true").warnings == ()


def test_a_log_driver_is_read_with_its_options():
    template = parsed("logging: {driver: local, options: {max-size: 10m, max-file: 3}}").services[0].task_template
    assert template.log_driver == LogDriver("local", {"max-size": "10m", "max-file": "3"})


@pytest.mark.parametrize(
    ("written", "message"),
    [
        ("logging: {driver: awslogs}", "no log driver named 'awslogs' is registered"),
        ("logging: {options: {max-sise: 1m}}", "unknown log opt 'max-sise' for json-file log driver"),
        ("logging: {options: {max-size: }}", "log opt max-size"),
        ("logging: {drivers: local}", "services.web.logging.drivers"),
    ],
)
def test_an_invalid_log_driver_is_rejected(written: str, message: str):
    with pytest.raises((InvalidArgument, InvalidStackFile), match=re.escape(message)):
        parsed(written)
