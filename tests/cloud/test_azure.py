"""`pyswarm deploy` on the fake of Azure, with two real machines that boot from the template's customData."""

from pathlib import Path

import pytest
from lib.cloud.azure_machines import azure_with_machines
from lib.cloud.cloud_network import METADATA
from lib.cloud.fleet import CALLER, Administrator, report_progress, until
from lib.cloud.workload import PORT, answer, deploy_web
from lib.fake_azure.world import SUBSCRIPTION
from lib.installation.packages import BuiltPackages
from lib.runtime.own_node import IMAGE

pytestmark = [pytest.mark.cloud, pytest.mark.e2e, pytest.mark.timeout(5400)]

_QUERY_METADATA = (
    "busybox",
    "wget",
    "-qO-",
    "--header=Metadata: true",
    f"http://{METADATA}/metadata/instance?api-version=1",
)


def test_deploys_the_template_serves_a_stack_and_tears_down(
    packages: BuiltPackages, cloud_disk: Path, tmp_path: Path
) -> None:
    with azure_with_machines(cloud_disk, tmp_path) as (azure, fleet):
        administrator = Administrator(tmp_path, azure.environment(tmp_path / "bin") | fleet.environment)
        administrator.deploy(
            "up", "azure", "--subscription", SUBSCRIPTION, "--region", "westeurope",
            "--managers", "1", "--workers", "1",
            "--package", packages.tarball, "--ssh-key", administrator.key,
            "--admin-from", CALLER, "--publish", str(PORT), "--publish-from", CALLER,
        )  # fmt: skip
        manager, worker = sorted(azure.world.machines.values(), key=lambda each: each.role)
        first, second = fleet.machines[manager.name], fleet.machines[worker.name]
        second.shell(worker.extension_command)
        assert [each["Ready"] for each in administrator.status()] == [True, True]
        deploy_web(administrator, manager.name, packages)
        assert answer(manager.public_address) == worker.hostname

        # The fake, at the metadata service's address of this network, answers a machine and not its containers.
        run = ("pyswarm", "run", "--rm")
        assert manager.name in first.check(*run, "--network", "host", IMAGE, *_QUERY_METADATA)
        assert first.run(*run, IMAGE, *_QUERY_METADATA).status == 1

        first_consoles = first.console + second.console
        before = first.check("cat", "/var/lib/pyswarm/node.json")
        administrator.deploy("stop")
        until("the machines are off", lambda: not first.is_on and not second.is_on)
        administrator.deploy("start")
        first.run("systemctl", "is-system-running", "--wait")
        first.check("systemctl", "is-active", "pyswarm-boot")
        assert first.check("findmnt", "-no", "SOURCE", "/var/lib/pyswarm").strip() == "/dev/vdb"
        assert first.check("cat", "/var/lib/pyswarm/node.json") == before
        assert answer(manager.public_address) == worker.hostname

        report_progress("Azure announces that it deletes the worker")
        with azure.lock:
            azure.world.schedule(worker.name, "Terminate", seconds=300)
        until("the worker lets Azure go on", lambda: worker.name in azure.world.approved)
        assert "this machine has left" in second.console
        assert "SWMTKN" not in first_consoles + first.console + second.console + manager.custom_data
        administrator.deploy("scale", "--workers", "0")
        assert list(azure.world.machines) == [manager.name]

        administrator.deploy("down")
        assert (azure.world.groups, azure.world.resources, azure.world.machines) == ({}, {}, {})
