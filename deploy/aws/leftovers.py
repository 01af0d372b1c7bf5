"""Find resources left over from a stack. Each service is queried directly: AWS's tag search lists deleted ones for
hours.
"""

from pyswarm.deploy.aws.api import AwsApi
from pyswarm.deploy.aws.groups import NOT_TERMINATED, instances
from pyswarm.deploy.aws.shape import CLUSTER_TAG

_NAMES_AT_ONCE = 10
"""SSM's limit."""
_KINDS = (
    ("volume", "describe_volumes", "Volumes", "VolumeId"),
    ("network", "describe_vpcs", "Vpcs", "VpcId"),
    ("security group", "describe_security_groups", "SecurityGroups", "GroupId"),
    ("launch template", "describe_launch_templates", "LaunchTemplates", "LaunchTemplateId"),
)


def tagged(api: AwsApi, stack: str) -> list[str]:
    ours = {"Name": f"tag:{CLUSTER_TAG}", "Values": [stack]}
    left = [f"the instance {each['InstanceId']}" for each in instances(api, ours, NOT_TERMINATED)]
    for label, action, key, id_field in _KINDS:
        resources = api.paginate("ec2", action, key, Filters=[ours])
        left += [
            f"the {label} {each[id_field]}" for each in resources if each.get("State") not in ("deleting", "deleted")
        ]
    return [*left, *(f"the parameter {name}" for name in _parameters(api, stack))]


def delete_parameters(api: AwsApi, stack: str) -> None:
    """Delete the stack's SSM parameters. Its cleanup function normally has, unless the stack was deleted without it."""
    names = _parameters(api, stack)
    for start in range(0, len(names), _NAMES_AT_ONCE):
        api.call("ssm", "delete_parameters", Names=names[start : start + _NAMES_AT_ONCE])


def _parameters(api: AwsApi, stack: str) -> list[str]:
    parameters = api.paginate("ssm", "get_parameters_by_path", "Parameters", Path=f"/pyswarm/{stack}", Recursive=True)
    return [each["Name"] for each in parameters]
