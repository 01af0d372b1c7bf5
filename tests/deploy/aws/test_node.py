"""A machine's side: signatures, the metadata service, and real calls as its role against moto."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from datetime import UTC, datetime
from pathlib import Path

import aiohttp
import pytest
import yaml
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials as BotoCredentials
from hypothesis import given, settings
from hypothesis import strategies as st
from lib.aws.deployment import Deployment
from lib.aws.metadata import Instance, MetadataServer, tree_of
from lib.aws.mock import AwsMock, served
from lib.aws.template import REGION
from lib.cloud.simulator import SimulatedCloud
from lib.harness.examples import examples

from pyswarm.common.aws_signing import Credentials, sign_request
from pyswarm.deploy.aws.node import connect
from pyswarm.deploy.aws.node.calls import endpoint_of, parse_response
from pyswarm.deploy.aws.node.metadata import Metadata
from pyswarm.deploy.boot import joining
from pyswarm.deploy.boot.interface import Cloud, Identity
from pyswarm.deploy.boot.machine import Machine
from pyswarm.deploy.boot.settings import BootSettings, parse
from pyswarm.deploy.cloud_init import install
from pyswarm.proto.errors import InvalidArgument, PermissionDenied, SwarmError, Unavailable

INSTANCE = Instance("i-1", "worker", "10.0.0.5", is_spot=True)


@pytest.fixture
async def session() -> AsyncIterator[aiohttp.ClientSession]:
    async with aiohttp.ClientSession() as opened:
        yield opened


@pytest.fixture
def tree() -> dict[str, str]:
    return tree_of(INSTANCE, {})


@pytest.fixture
def server(tree: dict[str, str]) -> Iterator[MetadataServer]:
    with served(MetadataServer(("127.0.0.1", 0), lambda _: tree)) as running:
        yield running


@settings(max_examples=examples(30))
@given(
    st.sampled_from(["https://ssm.eu-west-1.amazonaws.com/", "http://127.0.0.1:5000/", "https://Aws.test:443/a%20b/"]),
    st.text("ab /+=", max_size=8),
    st.binary(max_size=20),
    st.integers(0, 2**32),
)
def test_a_signature_is_the_one_that_botocore_makes(url: str, text: str, body: bytes, now: int) -> None:
    headers = {"X-Amz-Target": text, "Content-Type": "a;  b"}
    ours = sign_request(
        url, headers, body, credentials=Credentials("ID", f"s{text}", "t/=="), region=REGION, service="ssm", now=now
    )
    request = AWSRequest("POST", url, headers, body)
    request.context["timestamp"] = datetime.fromtimestamp(now, UTC).strftime("%Y%m%dT%H%M%SZ")
    signer = SigV4Auth(BotoCredentials("ID", f"s{text}", "t/=="), "ssm", REGION)
    signer._modify_request_before_signing(request)
    signature = signer.signature(signer.string_to_sign(request, signer.canonical_request(request)), request)
    signer._inject_signature_to_request(request, signature)
    assert ours["authorization"] == request.headers["Authorization"]


def test_the_endpoint_is_the_regions_unless_the_environment_names_one() -> None:
    assert endpoint_of("ssm", "eu-west-1", {}) == "https://ssm.eu-west-1.amazonaws.com/"
    assert endpoint_of("ssm", "cn-north-1", {}) == "https://ssm.cn-north-1.amazonaws.com.cn/"
    assert endpoint_of("ssm", "eu-west-1", {"AWS_ENDPOINT_URL": "http://127.0.0.1:9"}) == "http://127.0.0.1:9/"


@pytest.mark.parametrize(
    ("status", "body", "kind", "words"),
    [
        (400, b'{"__type": "a#AccessDeniedException", "Message": "no"}', PermissionDenied, "AccessDeniedException: no"),
        (400, b'{"__type": "TooManyUpdates", "message": "for SECRET"}', Unavailable, "TooManyUpdates: for …"),
        (403, b"<Error><Code>ExpiredToken</Code><Message>old</Message>", PermissionDenied, "ExpiredToken: old"),
        (503, b"<html>", Unavailable, "with 503"),
    ],
)
def test_errors_are_classified_and_hold_no_secret(status: int, body: bytes, kind: type[Exception], words: str) -> None:
    with pytest.raises(kind, match=words):
        parse_response("Put", status, body).raise_for_error(redact="SECRET")


@settings(max_examples=examples(50))
@given(st.lists(st.sampled_from([b"{", b"}", b'"__type":', b'"a"', b"1", b"<Code>", b"<", b"\xff", b"[" * 5000])))
def test_any_error_response_raises_a_pyswarm_error(parts: list[bytes]) -> None:
    with pytest.raises(SwarmError):
        parse_response("Put", 400, b"".join(parts)).raise_for_error()


async def test_metadata_is_read_with_a_token_that_is_renewed(session, server: MetadataServer, tree) -> None:
    world = SimulatedCloud()
    metadata = Metadata(session, server.url, world)
    assert await metadata.identity() == Identity("i-1", "10.0.0.5", "eu-west-1a", "t3.medium", is_spot=True)
    assert len(server.tokens) == 1
    first = await metadata.credentials()
    assert first.secret not in repr(first)

    server.tokens.clear()
    tree |= tree_of(Instance("i-2", "worker", "10.0.0.5"), {})
    assert await metadata.credentials() == first
    world.time += 299
    assert (await metadata.credentials()).key_id == "ASIAi-2"


async def test_a_spot_notice_gives_the_seconds_that_are_left(session, server: MetadataServer, tree) -> None:
    world = SimulatedCloud()
    metadata = Metadata(session, server.url, world)
    assert (await metadata.spot_seconds_left(), await metadata.is_being_terminated()) == (None, False)
    world.time = datetime(2030, 1, 1, 8, 20, 30, tzinfo=UTC).timestamp()
    tree["meta-data/spot/instance-action"] = '{"action": "terminate", "time": "2030-01-01T08:22:00Z"}'
    assert await metadata.spot_seconds_left() == 90
    tree["meta-data/spot/instance-action"] = "<html>"
    with pytest.raises(Unavailable, match="invalid format"):
        await metadata.spot_seconds_left()


async def test_no_response_and_missing_settings_raise_pyswarm_errors(session) -> None:
    with served(MetadataServer(("127.0.0.1", 0), lambda _: {})) as gone:
        pass
    with pytest.raises(Unavailable, match="cannot reach the metadata service"):
        await Metadata(session, gone.url, SimulatedCloud()).identity()
    with pytest.raises(InvalidArgument, match="lacks stack, resource, path, group"):
        connect(BootSettings("aws", "c", "worker", "", "", cloud={"region": REGION}), session, metadata_url=gone.url)


def settings_of(instance: Instance) -> BootSettings:
    return parse(yaml.load(instance.user_data, yaml.CSafeLoader)["write_files"][-1]["content"].encode())


@pytest.fixture
def metadata_url(aws: AwsMock) -> Iterator[str]:
    with served(aws.metadata_server()) as running:
        yield running.url


@pytest.mark.long
async def test_machines_elect_survive_a_dead_winner_and_leave_using_exactly_their_iam_permissions(
    aws: AwsMock, deployment: Deployment, session, metadata_url: str, monkeypatch, tmp_path: Path
) -> None:
    deployment.provider().apply(deployment.desired_state(3, 1))
    *_, worker = instances = deployment.machines()
    clouds: list[Cloud] = [connect(settings_of(i), session, metadata_url=f"{metadata_url}/{i.id}") for i in instances]
    world = SimulatedCloud()
    hosts = [world.add(each.role) for each in instances]
    machines = [
        Machine(host.role, await cloud.identity(), cloud=cloud, node=host, disk=host.disk, clock=world)
        for host, cloud in zip(hosts, clouds, strict=True)
    ]

    assert sorted(await asyncio.gather(*(each.create("race", "me") for each in clouds[:3]))) == [False, False, True]

    # The winner is killed between its claim and the tokens.
    await asyncio.gather(*(each.advance() for each in machines[:2]))
    claim = await clouds[0].read("claim-1")
    (dead,) = [place for place, each in enumerate(instances) if each.id in claim]
    hosts.pop(dead).kill()
    del machines[dead], clouds[dead], instances[dead]
    assert {type(each) for each in await asyncio.gather(*(each.advance() for each in machines))} == {joining.Wait}
    world.time += joining.CLAIM_SECONDS + 1
    for _ in range(40):
        steps = await asyncio.gather(*(each.advance() for each in machines))
        for machine, step in zip(machines, steps, strict=True):
            if isinstance(step, joining.NoAction):
                await machine.maintain_shared_store()
        if all(isinstance(step, joining.NoAction) for step in steps):
            break
    (cluster,) = {host.cluster for host in hosts}
    assert sorted(cluster.members.values()) == ["manager", "manager", "worker"]

    for text in ("one", "another"):
        await clouds[0].write_secret("worker", text)
        await clouds[1].write("newcomer", text)
        assert (await clouds[2].read_secret("worker"), await clouds[0].read("newcomer")) == (text, text)
    path = settings_of(worker).cloud["path"]
    assert aws.client("ssm").get_parameter(Name=f"{path}/tokens/manager")["Parameter"]["Type"] == "SecureString"

    monkeypatch.setattr(install, "OUTCOME", tmp_path / "outcome")
    for instance, cloud in list(zip(instances, clouds, strict=True))[1:]:
        boot_settings = settings_of(instance)
        monkeypatch.setattr(install, "METADATA", f"{metadata_url}/{instance.id}")
        with install.call_aws(REGION, "s3", boot_settings.artefact.removeprefix("s3:/")) as package:
            assert package.read() == b"!<arch>\n"
        aws.stacks.all[-1].resources[boot_settings.cloud["resource"]].status = "CREATE_IN_PROGRESS"
        for _ in ("the stack waits", "it does not"):
            await cloud.signal(succeeded=True, reason="")
            assert aws.stacks.all[-1].resources[boot_settings.cloud["resource"]].signals == {instance.id}
        assert await cloud.notice() is None
        aws.scale_in(instance.id)
        notice = await cloud.notice()
        assert instance in deployment.machines()
        for _ in ("the hook waits", "it does not"):
            await cloud.release(notice)
            assert instance not in deployment.machines()
    aws.give_spot_notice(instances[0].id)
    assert (await clouds[0].notice()).reason == "spot interruption"

    assert aws.refused == []
    with pytest.raises(PermissionDenied):
        await clouds[2].read_secret("manager")
    granted = {
        (role.rpartition("-")[2], action)
        for role, statements in aws.resources.policies.items()
        if role.startswith(f"{deployment.stack}-")
        for each in statements
        for action in ([each["Action"]] if isinstance(each["Action"], str) else each["Action"])
    }
    aws.stacks.DeleteStack({"StackName": deployment.stack})
    assert aws.client("ssm").get_parameters_by_path(Path=path, Recursive=True)["Parameters"] == []
    assert granted == aws.allowed, "a right is never used"
