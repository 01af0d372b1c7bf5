"""Machines of the two scale sets: list them, read their consoles, and delete them, even those that never started."""

import secrets
from collections.abc import Mapping, Sequence
from typing import Any

from pyswarm.deploy.azure.provider.errors import AzureError, at
from pyswarm.deploy.azure.provider.group import ResourceGroup
from pyswarm.deploy.machines.interface import Machine, MachineState, Role

_COMPUTE = "providers/Microsoft.Compute"
_EXTENSION = "pyswarm-joined"
_NOT_JOINED = "exit status="
"""Appears in the extension's error if its command ran and failed, but not if the machine's agent is unresponsive."""


def scale_sets(group: ResourceGroup) -> dict[Role, Any]:
    items = group.rest.list_all("list scale sets", f"{group.path}/{_COMPUTE}/virtualMachineScaleSets")
    by_name = {item["name"]: item for item in items}
    return {role: by_name[name] for role in Role if (name := _name(group, role)) in by_name}


def machines(group: ResourceGroup) -> list[Machine]:
    vms = _virtual_machines(group)
    if not vms:
        return []
    network = _network_resources(group, "networkInterfaces", "publicIPAddresses")
    return sorted((_machine(role, vm, network) for role, vm in vms), key=lambda vm: (vm.role, vm.id))


def network_interfaces(group: ResourceGroup) -> dict[str, Any]:
    """Return the interface of each machine that is not being deleted, by the machine's name."""
    vms = [vm for _, vm in _virtual_machines(group) if _provisioning_state(vm) != "Deleting"]
    network = _network_resources(group, "networkInterfaces")
    return {vm["name"]: interface for vm in vms if (interface := _interface_of(vm, network))}


def _network_resources(group: ResourceGroup, *kinds: str) -> dict[str, Any]:
    # Azure is inconsistent about the case of ids.
    return {
        resource["id"].lower(): resource
        for kind in kinds
        for resource in group.rest.list_all("list addresses", f"{group.path}/providers/Microsoft.Network/{kind}")
    }


def _interface_of(vm: Any, network: Mapping[str, Any]) -> Any:
    return network.get(str(at(vm, "properties", "networkProfile", "networkInterfaces", 0, "id")).lower())


def _machine(role: Role, vm: Any, network: Mapping[str, Any]) -> Machine:
    properties = vm["properties"]
    private = at(_interface_of(vm, network), "properties", "ipConfigurations", 0, "properties")
    public = network.get(str(at(private, "publicIPAddress", "id")).lower())
    return Machine(
        id=vm["name"],
        role=role,
        state=_state(properties),
        address=at(private, "privateIPAddress") or "",
        public_address=at(public, "properties", "ipAddress") or "",
        zone="-".join([vm["location"], *(vm.get("zones") or [])]).lower(),
        size=at(properties, "hardwareProfile", "vmSize") or "",
        is_spot=at(properties, "priority") == "Spot",
    )


def _state(properties: Any) -> MachineState:
    codes = {at(status, "code") for status in at(properties, "instanceView", "statuses") or []}
    if at(properties, "provisioningState") == "Deleting":
        return MachineState.LEAVING
    if "PowerState/running" in codes:
        return MachineState.RUNNING
    if "PowerState/starting" in codes or at(properties, "provisioningState") == "Creating":
        return MachineState.STARTING
    return MachineState.STOPPED


def delete(group: ResourceGroup, role: Role, names: Sequence[str]) -> None:
    """Delete machines through the scale set, which lowers its capacity accordingly."""
    present = {vm["name"] for vm_role, vm in _virtual_machines(group) if vm_role is role}
    if targets := sorted(present.intersection(names)):
        group.report(f"deleting {', '.join(targets)}")
        path = f"{group.path}/{_COMPUTE}/virtualMachineScaleSets/{_name(group, role)}/delete"
        group.rest.operate("delete machines", "POST", path, body={"instanceIds": targets}, minutes=30)


def delete_failed(group: ResourceGroup) -> None:
    """Delete the machines that never became nodes, so that the next deployment replaces them."""
    failed = [(role, vm) for role, vm in _virtual_machines(group) if _provisioning_state(vm) == "Failed"]
    never_joined = [(role, vm["name"]) for role, vm in failed if _has_never_joined(group, vm)]
    for role in sorted({role for role, _ in never_joined}):
        delete(group, role, [name for vm_role, name in never_joined if vm_role is role])


def _has_never_joined(group: ResourceGroup, machine: Any) -> bool:
    """Recheck a failed machine: it keeps trying to join after the deployment fails, and may be a manager now."""
    path = f"{machine['id']}/extensions/{_EXTENSION}"
    extension = group.rest.find(f"read the extension of {machine['name']}", path)
    if _provisioning_state(extension) == "Succeeded":
        return False
    if _has_not_booted(machine):
        return True
    if extension is None:
        # Either Azure had no capacity for it, or the extension was removed from a running machine.
        return _state(machine["properties"]) is not MachineState.RUNNING
    group.report(f"checking whether {machine['name']}, which had failed, has joined since")
    body = {"properties": {"forceUpdateTag": secrets.token_hex(4)}}
    try:
        group.rest.operate(f"check {machine['name']}", "PATCH", path, body=body, minutes=30)
    except AzureError as error:
        if _NOT_JOINED in error.message:
            return True
        raise AzureError(
            f"determine whether {machine['name']} is a node",
            {"message": f"{error.message} If `pyswarm deploy status` shows none: az vm delete --ids {machine['id']}"},
        ) from error
    return False


def _has_not_booted(machine: Any) -> bool:
    codes = [str(at(status, "code")) for status in at(machine, "properties", "instanceView", "statuses") or []]
    return any(code.startswith("ProvisioningState/failed/OSProvisioning") for code in codes)


def console(group: ResourceGroup, name: str) -> str:
    what = f"read the console of {name}"
    response = group.rest.manage("POST", f"{group.path}/{_COMPUTE}/virtualMachines/{name}/retrieveBootDiagnosticsData")
    # A machine that was never started has no console log.
    url = None if response.status in (404, 409) else at(response.checked(what).json, "serialConsoleLogBlobUri")
    if not url:
        return ""
    log = group.rest.send("GET", url)
    # The log is a page blob, padded with zeros.
    return "" if log.status == 404 else log.checked(what).body.replace(b"\0", b"").decode(errors="replace")


def _virtual_machines(group: ResourceGroup) -> list[tuple[Role, Any]]:
    # Azure only reports their power state with this filter.
    return [
        (role, vm)
        for role, scale_set in scale_sets(group).items()
        for vm in group.rest.list_all(
            "list machines",
            f"{group.path}/{_COMPUTE}/virtualMachines",
            {"$filter": f"'virtualMachineScaleSet/id' eq '{scale_set['id']}'", "$expand": "instanceView"},
        )
    ]


def _provisioning_state(resource: Any) -> Any:
    return at(resource, "properties", "provisioningState")


def _name(group: ResourceGroup, role: Role) -> str:
    return f"{group.cluster}-{role}s"
