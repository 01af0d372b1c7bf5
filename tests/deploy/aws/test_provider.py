"""The AWS provider against moto: what it creates, how it resumes after failures, and that nothing is left over."""

import json
from dataclasses import replace
from typing import Any

import pytest
from lib.aws.deployment import PACKAGE, Deployment, not_in_the_guide
from lib.aws.mock import AwsMock
from lib.aws.proxy import Call, Reply
from lib.fakes.packages import deb_bytes

from pyswarm.deploy.aws.api import AwsApi
from pyswarm.deploy.aws.stack import Stack
from pyswarm.deploy.machines.interface import Artefact, DataLossWarning, DeployError, MachineState, Role

pytestmark = pytest.mark.long


def everything(aws: AwsMock, stack: str) -> list[str]:
    """Return all in the account that has the stack's name anywhere, asked in other ways than `leftovers` asks."""
    listings = {
        "ec2": ("vpcs", "subnets", "route_tables", "internet_gateways", "security_groups", "key_pairs"),
        "autoscaling": ("auto_scaling_groups",),
        "ssm": ("parameters",),
    }
    answers = [getattr(aws.client(service), f"describe_{kind}")() for service in listings for kind in listings[service]]
    answers += [aws.client("ec2").describe_launch_templates(), aws.client("s3").list_buckets()]
    answers += [aws.client("iam").list_roles(), aws.client("iam").list_instance_profiles()]
    found = [str(each) for answer in answers for part in answer.values() if isinstance(part, list) for each in part]
    return [each for each in found if any(f"{stack}{end}" in each for end in "'-/")]


def open_ports(aws: AwsMock, stack: str) -> set[str]:
    ours = [{"Name": "tag:pyswarm:cluster", "Values": [stack]}]
    (group,) = aws.client("ec2").describe_security_groups(Filters=ours)["SecurityGroups"]

    def sources(rule: dict[str, Any]) -> list[str]:
        lists = [aws.client("ec2").get_managed_prefix_list_entries(**each) for each in _ids(rule["PrefixListIds"])]
        nodes = ["nodes" for each in rule["UserIdGroupPairs"] if each["GroupId"] == group["GroupId"]]
        return [*(r["CidrIp"] for r in rule["IpRanges"]), *(e["Cidr"] for p in lists for e in p["Entries"]), *nodes]

    rules = group["IpPermissions"]
    return {f"{r['FromPort']}-{r['ToPort']}/{r['IpProtocol']} {source}" for r in rules for source in sources(r)}


def _ids(lists: list[dict[str, str]]) -> list[dict[str, str]]:
    return [{"PrefixListId": each["PrefixListId"]} for each in lists]


def signal(aws: AwsMock, deployment: Deployment, failing: str = "") -> None:
    """Have each machine signal the stack whenever the command polls it. The first machine of the role
    `failing` fails.
    """

    def intercept(call: Call) -> None:
        if call.action == "DescribeStackEvents":
            aws.intercept = lambda call: None
            for role in ("manager", "worker"):
                for each in deployment.machines(role)[: 1 if role == failing else None]:
                    aws.console[each.id] = "a kernel's line\npyswarm-install: the disk is full\n"
                    fields = {"StackName": deployment.stack, "LogicalResourceId": f"{role.title()}Group"}
                    fields |= {"UniqueId": each.id, "Status": "FAILURE" if role == failing else "SUCCESS"}
                    if aws.stacks.all[-1].resources[fields["LogicalResourceId"]].status == "CREATE_IN_PROGRESS":
                        aws.stacks.SignalResource(fields)

    aws.stacks.waits_for_signals, aws.intercept = True, intercept


def test_a_cluster_is_made_scaled_changed_and_deleted_with_nothing_left(aws: AwsMock, deployment: Deployment) -> None:
    provider, desired = (
        deployment.provider(publish=["443", "53/udp"], publish_from="0.0.0.0/0"),
        deployment.desired_state(),
    )
    assert provider.check(desired) == []
    assert "  Zone3: eu-west-1c" in provider.plan(desired)
    assert (everything(aws, deployment.stack), provider.machines()) == ([], [])

    provider.apply(desired)
    first = provider.machines()
    assert [each.role for each in first] == [Role.MANAGER] * 3 + [Role.WORKER] * 2
    assert {each.state for each in first} == {MachineState.RUNNING}
    assert f"admin@{first[0].public_address}" in provider.shell(first[0]).login()
    between = {"2377-2378/tcp nodes", "7946-7947/tcp nodes", "4789-4790/udp nodes", "22-22/tcp 203.0.113.7/32"}
    between.add("7947-7947/udp nodes")
    assert open_ports(aws, deployment.stack) == between | {"443-443/tcp 0.0.0.0/0", "53-53/udp 0.0.0.0/0"}
    bucket = f"{deployment.stack}-123456789012-eu-west-1"
    assert all(aws.client("s3").get_public_access_block(Bucket=bucket)["PublicAccessBlockConfiguration"].values())

    deployment.messages.clear()
    provider.apply(desired)
    assert deployment.messages == []

    provider = deployment.provider(publish=["53/udp", "8000-8100"], publish_from="198.51.100.0/24")
    newer = deployment.desired_state(3, 3, content=b"!<arch>\nnewer")
    assert "change Workers from 2 to 3" in provider.plan(newer)
    provider.apply(newer)
    assert set(first) < set(provider.machines())
    assert [newer.artefact.sha256 in each.user_data for each in deployment.machines()].count(True) == 1
    assert open_ports(aws, deployment.stack) == between | {"8000-8100/tcp 198.51.100.0/24", "53-53/udp 198.51.100.0/24"}

    provider.apply(deployment.desired_state(3, 1))
    assert len(provider.machines()) == 6, "the group has chosen by itself who goes"
    for _ in range(2):
        provider.remove(first[3:], deployment.desired_state(3, 1))
        assert len(provider.machines()) == 4
        assert not set(first[3:]) & set(provider.machines())

    with pytest.raises(DeployError, match=r"the package is for .*/arm64, and the machines have .*/amd64"):
        provider.check(deployment.desired_state(name="pyswarm_1_arm64.deb"))

    aws.client("ssm").put_parameter(Name=f"/pyswarm/{deployment.stack}/older/board/managers", Value="x", Type="String")
    assert len(provider.leftovers()) > 10
    for _ in range(2):
        provider.destroy()
        assert (provider.leftovers(), everything(aws, deployment.stack), deployment.machines()) == ([], [], [])


def test_up_resumes_after_an_interruption_and_after_machines_that_fail(aws: AwsMock, deployment: Deployment) -> None:
    provider, desired = deployment.provider(publish="80", publish_from="0.0.0.0/0"), deployment.desired_state(1, 1)
    aws.stacks.waits_for_signals = True
    aws.intercept = lambda call: call.error("ExpiredToken", "expired") if call.action == "DescribeStackEvents" else None
    with pytest.raises(DeployError, match="aws sso login"):
        provider.apply(desired)
    (manager,) = deployment.machines("manager")

    signal(aws, deployment, failing="manager")
    with pytest.raises(DeployError, match=f"console of {manager.id}: pyswarm-install: the disk is full\n.*again"):
        provider.apply(desired)
    assert manager in deployment.machines(), "its log can no longer be read"
    assert any("recreated" in each and isinstance(each, DataLossWarning) for each in provider.check(desired))

    stacks = len(aws.stacks.all)

    def once_it_is_recreated(call: Call) -> None:
        if len(aws.stacks.all) > stacks:
            signal(aws, deployment, failing="worker")

    aws.intercept = once_it_is_recreated
    with pytest.raises(DeployError, match="WorkerGroup: create failed"):
        provider.apply(desired)
    (second,) = deployment.machines("manager")
    assert second != manager
    (worker,) = deployment.machines("worker")
    assert any(worker.id in each and isinstance(each, DataLossWarning) for each in provider.check(desired))
    with pytest.raises(DeployError, match="cannot change the firewall"):
        deployment.provider(admin_from="198.51.100.9").admit()

    signal(aws, deployment)
    deployment.provider(publish="443", publish_from="0.0.0.0/0").apply(desired)
    assert {each for each in open_ports(aws, deployment.stack) if "0.0.0.0" in each} == {"443-443/tcp 0.0.0.0/0"}
    assert deployment.machines("manager") == [second]
    assert aws.stacks.all[-1].status == "UPDATE_COMPLETE"


def test_machines_that_aws_does_not_start_are_explained(aws: AwsMock, deployment: Deployment) -> None:
    def intercept(call: Call) -> Reply | None:
        if call.action != "DescribeScalingActivities":
            return None
        aws.stacks.time_out(deployment.stack)
        failed = {"StatusCode": "Failed", "StatusMessage": "no capacity", "StartTime": "2100-01-01T00:00:00Z"}
        cancelled = failed | {"StatusCode": "Cancelled", "StatusMessage": "Client.InvalidKMSKey.InvalidState"}
        return call.answer(
            {"Activities": [failed, cancelled, failed | {"StatusMessage": "old", "StartTime": "2020-01-01T00:00:00Z"}]}
        )

    aws.stacks.waits_for_signals, aws.intercept = True, intercept
    with pytest.raises(DeployError, match="failed to launch a manager: no capacity") as caught:
        deployment.provider().apply(deployment.desired_state(1, 0))
    assert "failed to launch a manager: Client.InvalidKMSKey" in str(caught.value)
    assert ": old" not in str(caught.value)
    assert f"{deployment.machines()[0].id} has no console output" in str(caught.value)

    aws.intercept = lambda call: None
    (deployment.folder / "aws-account").write_text("999999999999")
    with pytest.raises(DeployError, match="is in the account 999999999999"):
        deployment.provider().destroy()
    (deployment.folder / "aws-account").unlink()
    with pytest.raises(DeployError, match="not created from this machine"):
        deployment.provider().check(deployment.desired_state())
    deployment.provider().destroy()
    assert deployment.machines(), "the stack of somebody else was deleted"


def test_invalid_input_is_rejected_before_anything_is_created(aws: AwsMock, deployment: Deployment) -> None:
    for options, quotas, words in [
        ({"worker_size": "t9.medium"}, {}, "t9.medium is not available in eu-west-1"),
        ({"manager_size": "t4g.medium"}, {}, "different CPU architecture"),
        ({"manager_size": "t3.nano"}, {}, "less than 1 GiB"),
        ({}, {"L-1216C47A": 8}, "exceeded: 8 vCPUs of on-demand .* 10 more are needed\n.*--quota-code L-1216C47A"),
        ({"spot": "true"}, {"L-34B43A08": 0}, "exceeded: 0 vCPUs of spot machines .* 4 more"),
        ({}, {"L-F678F1CE": 1}, "exceeded: 1 VPCs"),
    ]:
        aws.quotas = quotas
        with pytest.raises(DeployError, match=words):
            deployment.provider(**options).check(deployment.desired_state())
    assert everything(aws, deployment.stack) == []


def test_unreadable_data_is_a_warning_or_unknown_and_never_guessed(aws: AwsMock, deployment: Deployment) -> None:
    provider, desired = deployment.provider(admin_from="198.51.100.9", spot="true"), deployment.desired_state()
    price = provider.price(desired)
    assert [(each.count, each.dollars_per_hour) for each in price.items if "spot" not in each.what] == [
        (3, 0.04), (5 * 30 + 3 * 10, pytest.approx(0.0001)), (5, 0.005),
    ]  # fmt: skip
    assert price.items[1].dollars_per_hour is not None

    closed = ("pricing", "servicequotas")
    aws.intercept = lambda call: call.error("AccessDeniedException", "no") if call.service in closed else None
    price = provider.price(desired)
    assert [each.dollars_per_hour is None for each in price.items] == [True, False, True, True]
    assert "pricing:GetProducts" in price.note
    quotas, address, spot = provider.check(desired)
    assert "may reclaim a spot worker" in spot
    assert "quotas are unknown" in quotas
    assert "add --admin-from 203.0.113.7" in address


def forwarded(aws: AwsMock, address: str) -> dict[str, set[str]]:
    """Return the machines behind each listener of the load balancer at this address."""
    elb = aws.client("elbv2")
    (balancer,) = [each for each in elb.describe_load_balancers()["LoadBalancers"] if each["DNSName"] == address]
    machines = {}
    for listener in elb.describe_listeners(LoadBalancerArn=balancer["LoadBalancerArn"])["Listeners"]:
        arn = listener["DefaultActions"][0]["TargetGroupArn"]
        (group,) = elb.describe_target_groups(TargetGroupArns=[arn])["TargetGroups"]
        assert (group["Port"], group["Protocol"]) == (listener["Port"], listener["Protocol"])
        targets = elb.describe_target_health(TargetGroupArn=arn)["TargetHealthDescriptions"]
        machines[f"{group['Port']}/{group['Protocol']}"] = {each["Target"]["Id"] for each in targets}
    return machines


def test_a_load_balancer_is_added_keeps_its_address_and_is_deleted(aws: AwsMock, deployment: Deployment) -> None:
    def provider_for(*ports: str) -> Any:
        return deployment.provider(load_balancer="true", publish=list(ports), publish_from="198.51.100.0/24")

    desired = deployment.desired_state(1, 1)
    deployment.provider().apply(desired)
    provider = provider_for("443", "53/udp")
    assert provider.load_balancer_address() == ""
    aws.quotas = {"L-69A177A2": 0}
    with pytest.raises(DeployError, match="0 Network Load Balancers are allowed"):
        provider.check(desired)
    assert [(each.count, each.dollars_per_hour) for each in provider.price(desired).items[-2:]] == [
        (1, 0.025),
        (3, 0.005),
    ]

    provider.apply(desired)
    address, first = provider.load_balancer_address(), {each.id for each in provider.machines()}
    assert forwarded(aws, address) == {"443/TCP": first, "53/UDP": first}

    provider, newer = provider_for("53", "53/udp", "80"), deployment.desired_state(1, 2, content=b"!<arch>\nnewer")
    provider.check(newer)
    provider.apply(newer)
    second = {each.id for each in provider.machines()}
    assert (first < second, provider.load_balancer_address()) == (True, address)
    assert forwarded(aws, address) == {"53/TCP_UDP": second, "80/TCP": second}

    assert any("the load balancer" in each for each in provider.leftovers())
    provider.destroy()
    assert (provider.leftovers(), everything(aws, deployment.stack)) == ([], [])
    elb = aws.client("elbv2")
    assert (elb.describe_load_balancers()["LoadBalancers"], elb.describe_target_groups()["TargetGroups"]) == ([], [])
    assert not_in_the_guide(aws.operator_actions) == []


def test_a_package_in_s3_is_accepted(aws: AwsMock, deployment: Deployment) -> None:
    aws.client("s3").create_bucket(Bucket="builds", CreateBucketConfiguration={"LocationConstraint": "eu-west-1"})
    aws.client("s3").put_object(Bucket="builds", Key="p.deb", Body=deb_bytes())
    desired = replace(deployment.desired_state(), artefact=Artefact(PACKAGE, "a" * 64, url="s3://builds/p.deb"))
    assert deployment.provider().check(desired) == []


def test_an_upgrade_keeps_the_image_that_a_released_package_chose(deployment: Deployment) -> None:
    deployment.provider(system="debian-13").apply(deployment.desired_state(name="pyswarm_0.5.0-py3.13_amd64.deb"))
    provider = deployment.provider()
    machines = provider.machines()
    assert provider.check(deployment.desired_state()) == []
    provider.apply(deployment.desired_state())
    state = Stack(AwsApi("eu-west-1"), deployment.stack, print).state()
    assert state is not None
    assert "debian/release/13/" in state.parameters["Image"]
    assert "py3.13" not in state.parameters["Package"]
    assert provider.machines() == machines


def test_the_free_plan_gets_only_its_sizes(aws: AwsMock, deployment: Deployment) -> None:
    aws.plan = "FREE"
    with pytest.raises(DeployError, match=r"cannot launch t3.medium\n.* one of t3.micro, t3.small, c7i-flex.large, or"):
        deployment.provider(manager_size="t3.small").check(deployment.desired_state())
    assert deployment.provider(manager_size="t3.small", worker_size="t3.small").check(deployment.desired_state()) == []
    aws.intercept = lambda call: call.error("AccessDeniedException", "no") if call.service == "freetier" else None
    (warning,) = deployment.provider().check(deployment.desired_state())
    assert "plan is unknown" in warning


def test_a_default_disk_key_must_be_usable_by_auto_scaling(aws: AwsMock, deployment: Deployment) -> None:
    def policy_for(principal: str) -> str:
        allowed = {"AWS": [f"arn:aws:iam::123456789012:{principal}"]}
        return json.dumps(
            {"Statement": [{"Effect": "Allow", "Principal": allowed, "Action": "kms:*", "Resource": "*"}]}
        )

    kms, provider, desired = aws.client("kms"), deployment.provider(), deployment.desired_state()
    key = aws.disk_key = kms.create_key(Policy=policy_for("root"))["KeyMetadata"]["Arn"]
    with pytest.raises(DeployError, match=f"Auto Scaling may not use .*{key}.*\n.*kms:CreateGrant"):
        provider.check(desired)
    role = "role/aws-service-role/autoscaling.amazonaws.com/AWSServiceRoleForAutoScaling"
    kms.put_key_policy(KeyId=key, PolicyName="default", Policy=policy_for(role))
    assert provider.check(desired) == []
    assert not_in_the_guide(aws.operator_actions) == []
    kms.disable_key(KeyId=key)
    with pytest.raises(DeployError, match="in the state Disabled"):
        provider.check(desired)
    aws.intercept = lambda call: call.error("AccessDeniedException", "no") if call.service == "kms" else None
    (warning,) = provider.check(desired)
    assert "cannot check that Auto Scaling" in warning
