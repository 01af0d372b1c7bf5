"""Manage the stack's two Auto Scaling groups, and convert their instances to `Machine` records."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any

from pyswarm.deploy.aws.api import AwsApi, AwsError
from pyswarm.deploy.aws.config import CLUSTER_TAG, ROLE_TAG
from pyswarm.deploy.machines.interface import Machine, MachineState, Role

NOT_TERMINATED = {
    "Name": "instance-state-name",
    "Values": ["pending", "running", "shutting-down", "stopping", "stopped"],
}

_STATES = {"pending": MachineState.STARTING, "running": MachineState.RUNNING, "shutting-down": MachineState.LEAVING}


def machine_of(instance: Mapping[str, Any], *, lifecycle: str) -> Machine:
    """Convert an instance (pure). `lifecycle` is its Auto Scaling state: EC2 shows it running during the hook."""
    state = _STATES.get(instance["State"]["Name"], MachineState.STOPPED)
    return Machine(
        id=instance["InstanceId"],
        role=Role(next(tag["Value"] for tag in instance["Tags"] if tag["Key"] == ROLE_TAG)),
        state=MachineState.LEAVING if lifecycle.startswith("Terminat") else state,
        address=instance.get("PrivateIpAddress", ""),
        public_address=instance.get("PublicIpAddress", ""),
        zone=instance["Placement"]["AvailabilityZone"],
        size=instance["InstanceType"],
        is_spot=instance.get("InstanceLifecycle") == "spot",
    )


def instances(api: AwsApi, *filters: Mapping[str, object]) -> Iterator[Any]:
    for reservation in api.paginate("ec2", "describe_instances", "Reservations", Filters=list(filters)):
        yield from reservation["Instances"]


@dataclass(frozen=True)
class AutoScalingGroups:
    api: AwsApi
    stack: str

    def machines(self) -> list[Machine]:
        """Return the machines: managers before workers, and each role oldest first."""
        cluster_filter = {"Name": f"tag:{CLUSTER_TAG}", "Values": [self.stack]}
        role_filter = {"Name": f"tag:{ROLE_TAG}", "Values": [role.value for role in Role]}
        ec2_instances = list(instances(self.api, cluster_filter, role_filter, NOT_TERMINATED))
        ec2_instances.sort(key=lambda vm: (vm["LaunchTime"], vm["InstanceId"]))
        lifecycles = self._lifecycles()
        machines = [machine_of(vm, lifecycle=lifecycles.get(vm["InstanceId"], "")) for vm in ec2_instances]
        return sorted(machines, key=lambda vm: vm.role is Role.WORKER)

    def active_counts(self) -> dict[Role, int]:
        """Count active instances by role, up to the desired capacity, which a group exceeds during a replacement."""
        counts = dict.fromkeys(Role, 0)
        for role, group in self._groups().items():
            active = sum(_is_active(instance["LifecycleState"]) for instance in group["Instances"])
            counts[role] = min(active, group["DesiredCapacity"])
        return counts

    def set_desired_capacity(self, counts: Mapping[Role, int]) -> None:
        """Set the capacities directly: CloudFormation updates a group only when the stack's parameter changes."""
        for role, group in self._groups().items():
            if group["DesiredCapacity"] != counts[role]:
                name = self._name(role)
                self.api.call(
                    "autoscaling", "set_desired_capacity", AutoScalingGroupName=name, DesiredCapacity=counts[role]
                )

    def terminate(self, machines: Sequence[Machine], *, down_to: Mapping[Role, int]) -> None:
        """Terminate machines. A group that is already at its `down_to` size replaces the machine."""
        desired = {role: group["DesiredCapacity"] for role, group in self._groups().items()}
        lifecycles = self._lifecycles()
        for machine in machines:
            if machine.id in lifecycles and _is_active(lifecycles[machine.id]):
                should_decrement = desired[machine.role] > down_to[machine.role]
                self.api.call(
                    "autoscaling",
                    "terminate_instance_in_auto_scaling_group",
                    InstanceId=machine.id,
                    ShouldDecrementDesiredCapacity=should_decrement,
                )
                desired[machine.role] -= should_decrement

    def failures(self, *, since: datetime) -> list[str]:
        """Return why instances failed to launch, such as quota or capacity. The stack itself only reports a timeout."""
        messages = []
        for role in self._groups():
            try:
                response = self.api.call(
                    "autoscaling", "describe_scaling_activities", AutoScalingGroupName=self._name(role), MaxRecords=10
                )
            except AwsError as error:
                if error.kind != "ValidationError":  # the group has just been deleted
                    raise
                continue
            messages += [
                f"failed to launch a {role}: {activity.get('StatusMessage', activity.get('Description'))}"
                for activity in response["Activities"]
                # An instance that dies right after its launch, for example without access to its disk's KMS key, is
                # reported as cancelled.
                if activity["StatusCode"] in ("Failed", "Cancelled") and activity["StartTime"] >= since
            ]
        return list(dict.fromkeys(messages))

    def console(self, machine: Machine) -> str:
        try:
            response = self.api.call("ec2", "get_console_output", InstanceId=machine.id, Latest=True)
        except AwsError as error:
            if error.kind != "UnsupportedOperation":  # older instance types only have the output buffered at boot
                raise
            response = self.api.call("ec2", "get_console_output", InstanceId=machine.id)
        return str(response.get("Output", ""))

    def _lifecycles(self) -> dict[str, str]:
        return {i["InstanceId"]: i["LifecycleState"] for group in self._groups().values() for i in group["Instances"]}

    def _groups(self) -> dict[Role, Any]:
        roles = {self._name(role): role for role in Role}
        groups = self.api.paginate(
            "autoscaling", "describe_auto_scaling_groups", "AutoScalingGroups", AutoScalingGroupNames=list(roles)
        )
        return {roles[group["AutoScalingGroupName"]]: group for group in groups}

    def _name(self, role: Role) -> str:
        return f"{self.stack}-{role}s"


def _is_active(lifecycle: str) -> bool:
    return lifecycle.startswith(("Pending", "InService"))
