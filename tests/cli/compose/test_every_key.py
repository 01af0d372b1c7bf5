"""Every key of Compose 3.13 that a stack file may have: carried out, ignored with a warning, or refused, each by name.

The table is written from Compose's schema and Docker's loader, not from ours: a key that ours forgets is found.
"""

import pytest

from pyswarm.cli.compose import StackFile, parse_stack
from pyswarm.cli.compose.known_keys import DEPLOY, SERVICE, TOP
from pyswarm.proto.errors import InvalidStackFile
from pyswarm.proto.model.spec import ServiceSpec

CARRIED_OUT = {
    "cap_add": "[NET_ADMIN]",
    "cap_drop": "[CHOWN]",
    "cgroup_parent": "batch",
    "command": "sleep 1",
    "cpu_quota": "50000",
    "cpu_shares": "512",
    "cpuset": "0-1",
    "devices": "[/dev/fuse]",
    "domainname": "example.org",
    "ipc": "host",
    "pid": "host",
    "privileged": "true",
    "shm_size": "1g",
    "configs": "[{source: site, target: /etc/site}]",
    "depends_on": "{other: {required: false}}",
    "deploy": "{replicas: 3}",
    "dns": "10.0.0.1",
    "dns_search": "[lab]",
    "entrypoint": "[/bin/sh]",
    "env_file": "one.env",
    "environment": "{A: 1}",
    "extra_hosts": "['db:10.0.0.2']",
    "healthcheck": "{test: [CMD, 'true']}",
    "hostname": "box",
    "image": "other:1",
    "init": "true",
    "labels": "{a: b}",
    "links": "['web:www']",
    "logging": "{driver: json-file, options: {max-size: 1m}}",
    "network_mode": "host",
    "networks": "{default: {aliases: [www]}}",
    "oom_score_adj": "100",
    "ports": "['8080:80']",
    "read_only": "true",
    "restart": "on-failure",
    "secrets": "[key]",
    "security_opt": "['no-new-privileges:false']",
    "stdin_open": "true",
    "stop_grace_period": "3s",
    "stop_signal": "SIGINT",
    "sysctls": "{net.core.somaxconn: 1024}",
    "tmpfs": "/run",
    "tty": "true",
    "ulimits": "{nofile: 1024}",
    "user": "7",
    "volumes": "['/a:/b']",
    "working_dir": "/srv",
    "credential_spec": "{file: web.json}",
    "isolation": "hyperv",
    "mem_limit": "64m",
    "userns_mode": "auto",
    "storage_opt": "{size: 1G}",
}
IGNORED = ("build", "cgroupns_mode", "container_name", "expose", "external_links", "mac_address")
REFUSED = (*("extends", "volume_driver", "volumes_from", "apparmor", "seccomp", "no_new_privileges"),)
DEPLOY_CARRIED_OUT = {
    "endpoint_mode": "dnsrr",
    "labels": "{a: b}",
    "mode": "global",
    "placement": "{constraints: [node.role==worker], preferences: [{spread: node.labels.z}], max_replicas_per_node: 2}",
    "replicas": "3",
    "resources": "{limits: {cpus: '1', memory: 64M, pids: 9}, reservations: {cpus: '1', memory: 8M}}",
    "restart_policy": "{condition: on-failure, delay: 1s, max_attempts: 2, window: 9s}",
    "rollback_config": "{parallelism: 2, delay: 1s, failure_action: continue, monitor: 1s, max_failure_ratio: 0.5}",
    "update_config": "{parallelism: 2, delay: 1s, failure_action: rollback, monitor: 1s, order: start-first}",
}
OURS = {"readiness", "drain_delay", "expand_variables", "run_as_non_root", "fs_group", "main_container", "sidecars"}
OF_THE_SPECIFICATION = {
    *("annotations", "attach", "blkio_config", "cgroup", "cpu_count", "cpu_percent", "cpu_period", "cpu_rt_period"),
    *("cpu_rt_runtime", "cpus", "develop", "device_cgroup_rules", "dns_opt", "gpus", "group_add", "label_file"),
    *("mem_reservation", "mem_swappiness", "models", "oom_kill_disable", "pids_limit", "platform", "post_start"),
    *("pre_stop", "profiles", "provider", "pull_policy", "pull_refresh_after", "runtime", "scale"),
    *("memswap_limit", "use_api_socket", "uts", "pre_start"),
}
"""What Docker Compose knows and `docker stack deploy` does not: it is called by its name, too."""


def parsed(service: str) -> StackFile:
    text = (
        f"services: {{web: {service}}}\nsecrets: {{key: {{external: true}}}}\nconfigs: {{site: {{external: true}}}}\n"
    )
    return parse_stack([("f", text)], stack="s", environment={}, read_text=lambda _: "FROM=file")


def spec(service: str) -> ServiceSpec:
    (result,) = parsed(service).services
    return result


@pytest.mark.long
@pytest.mark.parametrize("key", CARRIED_OUT)
def test_a_supported_key_changes_the_service_without_a_warning(key: str) -> None:
    image = "" if key == "image" else "image: web:1, "
    result = parsed(f"{{{image}{key}: {CARRIED_OUT[key]}}}")
    assert result.services != (spec("{image: web:1}"),)
    assert result.warnings == ()


@pytest.mark.parametrize("key", DEPLOY_CARRIED_OUT)
def test_a_supported_deploy_key_changes_the_service(key: str) -> None:
    assert spec(f"{{image: web:1, deploy: {{{key}: {DEPLOY_CARRIED_OUT[key]}}}}}") != spec("{image: web:1}")


@pytest.mark.parametrize("key", IGNORED)
def test_a_key_that_docker_ignores_is_ignored_with_a_warning(key: str) -> None:
    result = parsed(f"{{image: web:1, {key}: x}}")
    assert result.services == (spec("{image: web:1}"),)
    (warning,) = result.warnings
    assert f"services.web.{key} is ignored: " in warning


@pytest.mark.parametrize("key", REFUSED)
def test_an_unsupported_key_is_rejected_by_name(key: str) -> None:
    with pytest.raises(InvalidStackFile) as raised:
        parsed(f"{{image: web:1, {key}: x}}")
    assert f"services.web.{key} is not supported" in raised.value.message
    assert raised.value.remedy


def test_the_tested_keys_are_the_known_keys() -> None:
    assert {*CARRIED_OUT, *IGNORED, *REFUSED} == SERVICE.all_keys - OURS - OF_THE_SPECIFICATION
    assert SERVICE.all_keys > OF_THE_SPECIFICATION
    compose_only = DEPLOY.all_keys - {
        "schedule",
        "move_config",
        "failover",
        "volume_policy",
        "autoscale",
        "stable_slots",
        "time_limit",
        "persistent",
        "member_group",
        "max_concurrent",
    }
    assert DEPLOY_CARRIED_OUT.keys() == compose_only
    assert {"version", "services", "networks", "volumes", "secrets", "configs"} <= TOP.all_keys
