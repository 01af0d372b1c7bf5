"""Every flag of `docker service create` and `update`: it is there, or refused by its name with a reason."""

from typing import Any

import click
import pytest

from pyswarm.cli.commands.services.create import create
from pyswarm.cli.commands.services.update import update
from pyswarm.proto.model.spec import ServiceSpec

# Docker CLI 28 (cli/command/service/opts.go); those of Windows and of cluster volumes are among them.
BOTH = """
    args cap-add cap-drop credential-spec entrypoint endpoint-mode health-cmd health-interval health-retries
    health-start-interval health-start-period health-timeout hostname image init isolation limit-cpu
    limit-memory limit-pids log-driver log-opt max-concurrent memory-swap memory-swappiness no-healthcheck
    no-resolve-image oom-score-adj read-only replicas replicas-max-per-node reserve-cpu reserve-memory
    restart-condition restart-delay restart-max-attempts restart-window rollback-delay rollback-failure-action
    rollback-max-failure-ratio rollback-monitor rollback-order rollback-parallelism stop-grace-period
    stop-signal tty update-delay update-failure-action update-max-failure-ratio update-monitor update-order
    update-parallelism user with-registry-auth workdir detach quiet
""".split()  # noqa: SIM905
ONLY_CREATE = """
    config constraint container-label dns dns-option dns-search env env-file generic-resource group host label
    mode mount name network placement-pref publish secret sysctl ulimit
""".split()  # noqa: SIM905
ADDED_AND_REMOVED = """
    config constraint container-label dns dns-option dns-search env generic-resource group host label mount
    network placement-pref publish secret sysctl ulimit
""".split()  # noqa: SIM905


def options(command: click.Command) -> set[str]:
    return {name for parameter in command.params for name in (*parameter.opts, *parameter.secondary_opts)}


@pytest.mark.parametrize("flag", [*(f for f in BOTH if f not in ("args", "image")), *ONLY_CREATE])
def test_create_accepts_the_flag(flag: str) -> None:
    assert f"--{flag}" in options(create)


@pytest.mark.parametrize(
    "flag", [*BOTH, "force", "rollback", *(f"{f}-{way}" for f in ADDED_AND_REMOVED for way in ("add", "rm"))]
)
def test_update_accepts_the_flag(flag: str) -> None:
    assert f"--{flag}" in options(update)


WHAT_IS_ADDED = {
    "config": "site", "constraint": "node.role==worker", "container-label": "a=b", "dns": "10.0.0.1",
    "dns-option": "ndots:1", "dns-search": "lab", "env": "A=b", "generic-resource": "gpu=1", "group": "7",
    "host": "db:10.0.0.2", "label": "a=b", "mount": "type=tmpfs,target=/t", "placement-pref": "spread=node.labels.z",
    "publish": "8080:80", "secret": "key", "sysctl": "net.core.somaxconn=9", "ulimit": "nofile=9",
    "network": "back",
}  # fmt: skip
ITS_NAME = {
    "container-label": "a", "env": "A", "generic-resource": "gpu", "label": "a", "mount": "/t", "publish": "80",
    "sysctl": "net.core.somaxconn", "ulimit": "nofile",
}  # fmt: skip
"""What it is removed by, where that is not all of it."""


@pytest.mark.long
@pytest.mark.parametrize("flag", ADDED_AND_REMOVED)
def test_every_added_value_can_be_removed(pyswarm: Any, control: Any, flag: str) -> None:
    pyswarm.ok("service", "create", "-d", "--name", "web", "web:1")

    def updated(way: str, value: str) -> ServiceSpec:
        pyswarm.ok("service", "update", "-d", f"--{flag}-{way}", value, "web")
        (service,) = control.services.values()
        found: ServiceSpec = service.spec
        return found

    (service,) = control.services.values()
    assert updated("add", WHAT_IS_ADDED[flag]) != service.spec
    assert updated("rm", ITS_NAME.get(flag, WHAT_IS_ADDED[flag])) == service.spec


def test_an_unsupported_value_is_rejected_with_a_reason(pyswarm: Any, control: Any) -> None:
    result = pyswarm.run("service", "create", "-d", "--credential-spec", "config://x", "web:1")
    assert result.status == 1
    assert "Write file://NAME or registry://NAME" in result.err
    assert control.services == {}
