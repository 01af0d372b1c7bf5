"""cluster.yaml, filled in as a user of the AWS console would."""

import base64
import json
import re
import subprocess
import sys
from typing import Any

import pytest
import yaml
from lib.aws.deployment import PACKAGE, PUBLIC_KEY, not_in_the_guide, options_of
from lib.aws.template import REGION, TemplateEvaluator, allows, load, schema_of, statements_of

from pyswarm.deploy.aws import config
from pyswarm.deploy.aws.node.cloud import HOOK, HOOK_SECONDS
from pyswarm.deploy.aws.refresh import TEMPLATE, refreshed
from pyswarm.deploy.boot import settings
from pyswarm.deploy.cloud_init import user_data
from pyswarm.deploy.machines.interface import Artefact, DesiredCluster

STACK = "arn:aws:cloudformation:eu-west-1:123456789012:stack/shop/0123"
PARAMETERS = "arn:aws:ssm:eu-west-1:123456789012:parameter"
NEEDED = {
    "Package": "https://example.test/pyswarm.deb",
    "PackageSha256": "a" * 64,
    "SshPublicKey": PUBLIC_KEY,
    "AdminFrom1": "203.0.113.7/32",
    "AutoReplace": "false",
}
BALANCED = {"Publish1": "443", "Publish2": "53/udp", "PublishFrom1": "198.51.100.0/24"}
BALANCED |= {"Listener1": "443/TCP/443", "Listener2": "53/UDP/22"}


class _Names(dict[str, str]):
    def __missing__(self, name: str) -> str:
        return "/pyswarm/shop/0123" if name == "Board" else name


def resources(**given: str) -> dict[str, Any]:
    filling = TemplateEvaluator(load(), NEEDED | given, STACK)
    filling.made = _Names()
    return filling.fill(filling.wanted())


def of_type(kind: str, **given: str) -> dict[str, Any]:
    return {name: each["Properties"] for name, each in resources(**given).items() if each["Type"].endswith(f"::{kind}")}


def rules(**given: str) -> set[tuple[str, int, int, str]]:
    group = of_type("SecurityGroup", **given)["Nodes"]
    return {
        (each["IpProtocol"], int(each["FromPort"]), int(each["ToPort"]), each[source])
        for each in (*group["SecurityGroupIngress"], *of_type("SecurityGroupIngress", **given).values())
        for source in each.keys() - {"GroupId", "IpProtocol", "FromPort", "ToPort"}
    }


def test_the_embedded_user_data_is_up_to_date() -> None:
    text = TEMPLATE.read_text()
    assert refreshed(text) == text, "run `python -m pyswarm.deploy.aws.refresh`"
    assert refreshed(text.replace("runcmd", "stale")) == text


@pytest.mark.parametrize("role", ["manager", "worker"])
def test_the_user_data_has_the_settings_fits_the_limit_and_holds_no_secret(role: str) -> None:
    launch = of_type("LaunchTemplate", Package=f"https://example.test/{'p' * 1000}.deb")[f"{role.title()}Launch"]
    text = base64.b64decode(launch["LaunchTemplateData"]["UserData"]).decode()
    line = yaml.load(text, yaml.CSafeLoader)["write_files"][-1]["content"].strip()
    assert text == user_data(line)
    assert len(text) <= 16384
    boot_settings = settings.parse(line.encode())
    assert (boot_settings.role, bool(boot_settings.data_devices)) == (role, role == "manager")
    group = of_type("AutoScalingGroup")[boot_settings.cloud["resource"]]["AutoScalingGroupName"]
    assert boot_settings.cloud["group"] == group == f"shop-{role}s"
    assert not [name for name, each in load()["Parameters"].items() if each.get("NoEcho")]


def test_only_ssh_for_the_administrator_and_the_documented_ports_between_nodes_are_open() -> None:
    page = (TEMPLATE.parents[2] / "docs/reference/ports.md").read_text()
    documented = {(udp.strip().lower() or "tcp", int(port)) for udp, port in re.findall(r"\n\| (UDP )?(\d+) \|", page)}
    between = {rule for rule in rules() if rule[3] == "Nodes.GroupId"}
    assert {(kind, port) for kind, first, last, _ in between for port in range(first, last + 1)} == documented
    assert rules() - between == {("tcp", 22, 22, "203.0.113.7/32")}


@pytest.mark.long
@pytest.mark.parametrize("slot", range(1, 7))
@pytest.mark.parametrize(
    ("text", "rule"),
    [("443", ("tcp", 443, 443)), ("53/udp", ("udp", 53, 53)), ("80-90", ("tcp", 80, 90)), ("5-6/udp", ("udp", 5, 6))],
)
def test_a_published_port_is_open_to_the_publish_from_addresses(
    slot: int, text: str, rule: tuple[str, int, int]
) -> None:
    assert rules(**{f"Publish{slot}": text, "PublishFrom1": "0.0.0.0/0"}) - rules() == {(*rule, "Visitors")}


@pytest.mark.parametrize(
    "given",
    [
        {"Publish3": "443"},
        {"AdminFrom1": ""},
        {"Package": 'https://example.test/a", "role": "manager'},
        {"Package": "s3://bucket/*"},
        {"Network": "10.128"},
        {"StopAfterSeconds": "3600", "AutoReplace": "true"},
        {"StopAfterSeconds": "3600", "Spot": "true"},
        {"FunctionRole": "arn:aws:iam::123456789012:role/LabRole"},
        {"InstanceProfile": "LabInstanceProfile"},
        {"Registries": "123456789012.dkr.ecr.eu-west-1.amazonaws.com", "Repositories": ""},
        {"Registries": 'a", "role": "manager', "Repositories": "arn:a"},
    ],
    ids=json.dumps,
)
def test_bad_parameters_are_refused(given: dict[str, str]) -> None:
    with pytest.raises(ValueError):
        resources(**given)


def test_machines_are_replaced_only_if_that_is_chosen() -> None:
    assert "Default" not in load()["Parameters"]["AutoReplace"]
    assert not of_type("Retention", AutoReplace="true")
    workers = of_type("AutoScalingGroup", AutoReplace="true", Spot="true")["WorkerGroup"]
    assert (workers["NewInstancesProtectedFromScaleIn"], workers["CapacityRebalance"]) == (False, True)
    assert of_type("Retention", AutoReplace="false")


def test_machines_have_metadata_version_2_for_one_hop_and_encrypted_disks_that_go_with_them() -> None:
    launches = {name: each["LaunchTemplateData"] for name, each in of_type("LaunchTemplate").items()}
    for data in launches.values():
        assert (data["MetadataOptions"]["HttpTokens"], data["MetadataOptions"]["HttpPutResponseHopLimit"]) == (
            "required",
            1,
        )
        disks = [each["Ebs"] for each in data["BlockDeviceMappings"]]
        assert {(e["VolumeType"], e["Encrypted"], e["DeleteOnTermination"]) for e in disks} == {("gp3", True, True)}
        assert "volume" in [each["ResourceType"] for each in data["TagSpecifications"]]
    sizes = [each["Ebs"]["VolumeSize"] for each in launches["ManagerLaunch"]["BlockDeviceMappings"]]
    assert sizes == [config.MANAGER_ROOT_GIB, "30"]


def test_groups_span_three_zones_wait_for_each_machine_and_hold_it_while_it_leaves() -> None:
    assert len({each["AvailabilityZone"] for each in of_type("Subnet").values()}) == 3
    found = resources(Managers="5", Workers="7")
    for role, count in (("Manager", "5"), ("Worker", "7")):
        group, hook = found[f"{role}Group"], found[f"{role}Hook"]["Properties"]
        assert group["CreationPolicy"]["ResourceSignal"]["Count"] == group["Properties"]["DesiredCapacity"] == count
        assert len(set(group["Properties"]["VPCZoneIdentifier"])) == 3
        assert "UpdatePolicy" not in group
        assert (hook["LifecycleHookName"], hook["HeartbeatTimeout"] > HOOK_SECONDS) == (HOOK, True)


@pytest.mark.parametrize(("spot", "on_demand"), [("false", 100), ("true", 0)])
def test_workers_have_the_sizes_that_are_given_and_are_spot_if_asked_for(spot: str, on_demand: int) -> None:
    policy = of_type("AutoScalingGroup", Spot=spot, WorkerSize3="m7i.large")["WorkerGroup"]["MixedInstancesPolicy"]
    assert [each["InstanceType"] for each in policy["LaunchTemplate"]["Overrides"]] == ["t3.medium", "m7i.large"]
    assert policy["InstancesDistribution"]["OnDemandPercentageAboveBaseCapacity"] == on_demand


def test_every_taggable_resource_has_the_cluster_tag() -> None:
    takes_none = ("Attachment", "Route", "Association", "Ingress", "InstanceProfile", "LifecycleHook")
    takes_none += ("ParameterPath", "Retention")
    taking = {name: each for name, each in resources(**BALANCED).items() if not each["Type"].endswith(takes_none)}
    assert [name for name, each in taking.items() if f"'{config.CLUSTER_TAG}', 'Value': 'shop'" not in str(each)] == []


def test_roles_can_access_only_their_own_stack_and_package() -> None:
    roles = {name: statements_of(each) for name, each in of_type("Role", Package="s3://b/a/p.deb").items()}

    def who(action: str, resource: str) -> set[str]:
        return {name.removesuffix("Role") for name, each in roles.items() if allows(each, action, resource)}

    assert who("ssm:GetParameter", f"{PARAMETERS}/pyswarm/shop/0123/tokens/manager") == {"Manager"}
    assert who("ssm:GetParameter", f"{PARAMETERS}/pyswarm/shop/0123/tokens/worker") == {"Manager", "Worker"}
    assert who("ssm:PutParameter", f"{PARAMETERS}/pyswarm/shop/0123/board/managers") == {"Manager"}
    assert who("ssm:GetParameter", f"{PARAMETERS}/pyswarm/shop/older/tokens/worker") == set()
    assert who("ssm:DeleteParameters", f"{PARAMETERS}/pyswarm/shop-2/0123/tokens/worker") == set()
    assert who("s3:GetObject", "arn:aws:s3:::b/a/p.deb") == {"Manager", "Worker"}
    assert who("s3:GetObject", "arn:aws:s3:::b/other") == set()
    assert "s3:" not in str(of_type("Role"))
    assert "*" not in str([each["Action"] for role in roles.values() for each in role])


def test_the_load_balancer_admits_only_publish_from_and_can_reach_its_health_checks() -> None:
    group = of_type("SecurityGroup", **BALANCED)["LoadBalancerAccess"]
    assert [
        (r["IpProtocol"], r["FromPort"], r["ToPort"], r["SourcePrefixListId"]) for r in group["SecurityGroupIngress"]
    ] == [
        ("tcp", "443", "443", "Visitors"),
        ("udp", "53", "53", "Visitors"),
    ]
    assert of_type("LoadBalancer", **BALANCED)["LoadBalancer"]["SecurityGroups"] == ["LoadBalancerAccess.GroupId"]
    checked = {int(each["HealthCheckPort"]) for each in of_type("TargetGroup", **BALANCED).values()}
    assert checked == {443, 22}
    assert {("tcp", port, port, "LoadBalancerAccess.GroupId") for port in checked} <= rules(**BALANCED)
    assert {source for *_, source in rules(**BALANCED) - rules()} == {"Visitors", "LoadBalancerAccess.GroupId"}
    # A service that is down must not make Auto Scaling replace the machines.
    assert not any("HealthCheckType" in each for each in of_type("AutoScalingGroup", **BALANCED).values())


@pytest.mark.parametrize(("zones", "subnets"), [(("", "", ""), 3), ("abc", 3), ("aba", 2), ("abb", 2), ("aaa", 1)])
def test_the_load_balancer_has_one_subnet_in_each_zone(zones: str, subnets: int) -> None:
    given = BALANCED | {f"Zone{number}": zone for number, zone in enumerate(zones, 1)}
    assert len(of_type("LoadBalancer", **given)["LoadBalancer"]["Subnets"]) == subnets


def test_without_the_options_there_is_no_load_balancer_and_no_right_to_pull() -> None:
    assert not [name for name, each in resources().items() if "LoadBalanc" in name + each["Type"]]
    assert "ecr:" not in str(of_type("Role"))


def test_nodes_may_only_pull_and_only_from_the_given_registry() -> None:
    host, ours = "210987654321.dkr.ecr.us-east-2.amazonaws.com", "arn:aws:ecr:us-east-2:210987654321:repository"
    artefact = Artefact(PACKAGE, "a" * 64, path="/p")
    wanted = config.parse_config(options_of(registry=host), artefact)
    given = config.parameters_of(wanted, DesiredCluster("shop", 3, 2, artefact), package_url="s3://b/k")
    for role in ("Manager", "Worker"):
        statements = statements_of(of_type("Role", **given)[f"{role}Role"])
        assert allows(statements, "ecr:GetAuthorizationToken", "*")
        for action in ("ecr:BatchGetImage", "ecr:GetDownloadUrlForLayer", "ecr:BatchCheckLayerAvailability"):
            assert allows(statements, action, f"{ours}/team/web")
            assert not allows(statements, action, "arn:aws:ecr:eu-west-1:123456789012:repository/web")
        assert not allows(statements, "ecr:PutImage", f"{ours}/web")
        data = of_type("LaunchTemplate", **given)[f"{role}Launch"]["LaunchTemplateData"]["UserData"]
        line = yaml.load(base64.b64decode(data), yaml.CSafeLoader)["write_files"][-1]["content"]
        assert settings.parse(line.encode()).registries == (host,)


@pytest.mark.long  # needs cfn-lint
def test_the_guide_s_policy_covers_what_the_resource_schemas_ask_for() -> None:
    unused_features = (
        "cloudwatch:", "cognito-idp:", "elasticfilesystem:", "managed-fleets:", "s3files:", "vpc-lattice:",
        "kms:CreateGrant", "kms:Decrypt", "kms:Encrypt", "kms:GenerateDataKey",
        "iam:AttachRolePolicy", "iam:DetachRolePolicy", "iam:PutRolePermissionsBoundary",
        "iam:DeleteRolePermissionsBoundary",
    )  # fmt: skip
    kinds = {each["Type"] for each in load()["Resources"].values() if each["Type"].startswith("AWS::")}
    needed = {
        action
        for kind in kinds
        for name, handler in schema_of(kind)["handlers"].items()
        if name != "list"
        for action in handler["permissions"]
    }
    assert "ssm:PutParameter" in needed
    assert not_in_the_guide(each for each in needed if not each.startswith(unused_features)) == []


@pytest.mark.long
def test_cfn_lint_finds_nothing() -> None:
    command = [sys.executable, "-c", "from cfnlint.runner import main; main()", "-r", REGION, "-t", str(TEMPLATE)]
    # These three rules check the function's runtime against today's date.
    done = subprocess.run([*command, "-i", "W2531", "E2531", "E2533"], capture_output=True, text=True, timeout=110)
    assert (done.returncode, done.stdout) == (0, ""), done.stderr


def test_each_ingress_parameter_opens_its_ports_to_its_source_alone() -> None:
    expected = {("udp", n, n + 100, f"192.0.2.{n}/32") for n in range(1, 13)}
    given = {f"Ingress{rule[1]}": ",".join(map(str, rule)) for rule in expected}
    assert rules(**given) - rules() == expected
    balancer = of_type("SecurityGroup", Listener1="1/UDP/22", **given)["LoadBalancerAccess"]["SecurityGroupIngress"]
    assert {(r["IpProtocol"], int(r["FromPort"]), int(r["ToPort"]), r["CidrIp"]) for r in balancer} == expected


def test_all_parameters_together_fit_the_default_quota_of_a_security_group() -> None:
    given = {f"AdminFrom{n}": f"192.0.2.{n}/32" for n in range(1, 5)} | {"PublishFrom1": "0.0.0.0/0"}
    for n in range(1, 7):
        given |= {f"Publish{n}": str(n), f"Listener{n}": f"{n}/TCP/{n}"}
    given |= {name: f"tcp,1,1,10.0.0.{name[7:]}/32" for name in load()["Parameters"] if name.startswith("Ingress")}
    weight = {"Visitors": of_type("PrefixList")["Visitors"]["MaxEntries"]}
    assert sum(weight.get(source, 1) for *_, source in rules(**given)) <= 60
