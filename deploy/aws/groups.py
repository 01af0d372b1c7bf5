"""The stack's two Auto Scaling groups, and their instances as machines."""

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
    """Pure. `lifecycle` is the Auto Scaling state: to EC2, an instance held by the lifecycle hook is still running."""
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
        ours = {"Name": f"tag:{CLUSTER_TAG}", "Values": [self.stack]}
        of_a_role = {"Name": f"tag:{ROLE_TAG}", "Values": [role.value for role in Role]}
        described = list(instances(self.api, ours, of_a_role, NOT_TERMINATED))
        described.sort(key=lambda each: (each["LaunchTime"], each["InstanceId"]))
        lifecycles = self._lifecycles()
        machines = [machine_of(each, lifecycle=lifecycles.get(each["InstanceId"], "")) for each in described]
        return sorted(machines, key=lambda each: each.role is Role.WORKER)

    def active_counts(self) -> dict[Role, int]:
        """Count active instances by role, up to the desired capacity: a group has one extra while it replaces an
        instance.
        """
        counts = dict.fromkeys(Role, 0)
        for role, group in self._groups().items():
            active = sum(_is_active(each["LifecycleState"]) for each in group["Instances"])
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
        """Terminate machines. One that is removed from a group already at its target size is replaced."""
        desired = {role: group["DesiredCapacity"] for role, group in self._groups().items()}
        lifecycles = self._lifecycles()
        for machine in machines:
            if machine.id in lifecycles and _is_active(lifecycles[machine.id]):
                is_one_fewer = desired[machine.role] > down_to[machine.role]
                self.api.call(
                    "autoscaling",
                    "terminate_instance_in_auto_scaling_group",
                    InstanceId=machine.id,
                    ShouldDecrementDesiredCapacity=is_one_fewer,
                )
                desired[machine.role] -= is_one_fewer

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
                f"failed to launch a {role}: {each.get('StatusMessage', each.get('Description'))}"
                for each in response["Activities"]
                # An instance that dies right after its launch, as without its disk's key, counts as cancelled.
                if each["StatusCode"] in ("Failed", "Cancelled") and each["StartTime"] >= since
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
        return {roles[each["AutoScalingGroupName"]]: each for each in groups}

    def _name(self, role: Role) -> str:
        return f"{self.stack}-{role}s"


def _is_active(lifecycle: str) -> bool:
    return lifecycle.startswith(("Pending", "InService"))
