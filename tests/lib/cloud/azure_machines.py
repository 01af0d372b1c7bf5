"""QEMU machines for the fake Azure. They get its customData through cloud-init's NoCloud, and all else as on Azure."""

import json
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from lib.cloud.cloud_network import GATEWAY, METADATA, cloud_network
from lib.cloud.fleet import Fleet
from lib.cloud.machine import CloudMachine, as_nocloud
from lib.fake_azure.server import FakeAzure
from lib.fake_azure.world import Reply, Request, VirtualMachine


@contextmanager
def azure_with_machines(disk: Path, folder: Path) -> Iterator[tuple[FakeAzure, Fleet]]:
    def made(vm: VirtualMachine) -> CloudMachine:
        return CloudMachine(
            disk,
            folder / vm.name,
            address=vm.address,
            public_address=vm.public_address,
            firmware=as_nocloud(f"{azure.world.url}/seed/{vm.name}/"),
            user=vm.profile["osProfile"]["adminUsername"],
            data_link="/dev/disk/azure/scsi1/lun0" if vm.data_disks else "",
        )

    def listed() -> dict[str, Callable[[], CloudMachine]]:
        with azure.lock:
            return {name: partial(made, vm) for name, vm in azure.world.machines.items()}

    def seed(request: Request) -> Reply | None:
        if not request.path.startswith("/seed/"):
            return None
        *_, name, file = request.path.split("/")
        vm = azure.world.machines[name]
        metadata = {"instance-id": name, "local-hostname": vm.hostname, "public-keys": [vm.public_key]}
        return Reply(200, {"user-data": vm.custom_data, "meta-data": json.dumps(metadata)}.get(file, "").encode())

    def outcome(vm: VirtualMachine) -> str | None:
        """What the template's extension reports: the fleet has run the same `pyswarm-install --wait`."""
        boot = fleet.boots.get(vm.name)
        return str(boot.exception() or "") if boot is not None and boot.done() else None

    with cloud_network(), FakeAzure(GATEWAY) as azure, Fleet(listed) as fleet:
        azure.listen(METADATA, 80)
        azure.interfere, azure.world.outcome = seed, outcome
        yield azure, fleet
