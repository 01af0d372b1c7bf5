"""The answer to a user who may not change a secret does not confirm a guess of its content."""

from collections.abc import Awaitable, Callable

import pytest
from lib.managers.access_api import OPERATOR, SHOP_OPERATOR, AccessApi, in_stack, label_of, stack_request
from lib.specs.elevated import ELEVATED, container
from msgspec.structs import replace

from pyswarm.manager.api.images import list_response
from pyswarm.manager.store.changes import Create
from pyswarm.proto.errors import PermissionDenied
from pyswarm.proto.model.objects import VERSION_LABEL, VERSION_OF_LABEL, ClusterImage
from pyswarm.proto.model.routes import PROXY_NAME, Proxy, ProxySpec
from pyswarm.proto.model.spec import ConfigReference, ConfigSpec, SecretReference, SecretSpec
from pyswarm.proto.model.users import UserRole, UserSpec
from pyswarm.proto.v1 import control_pb2 as pb

Call = Callable[[AccessApi, SecretSpec], Awaitable[object]]

WEB = in_stack("shop_web")
KEY = SecretSpec("shop_key", label_of("shop"), b"content")
SETTINGS = ConfigSpec("shop_settings", label_of("shop"), b"content")
AGENT = container(
    secrets=(SecretReference(secret_name=KEY.name),), configs=(ConfigReference(config_name=SETTINGS.name),)
)(ELEVATED["Confinement.privileged"](in_stack("shop_agent")))
CALLS: dict[str, Call] = {
    "rotate": lambda api, secret: api.rotate(secret.name, secret.data),
    "update": lambda api, secret: api.control.UpdateSecret(
        pb.UpdateSecretRequest(id=secret.name, labels=secret.labels, same_data=secret.data), None
    ),
    "deploy": lambda api, secret: api.deploy("shop", WEB, secret),
    "deploy and keep": lambda api, secret: api.deploy("shop", WEB, secret, kept_secrets=[secret.name]),
    "plan": lambda api, secret: api.control.PlanStack(stack_request("shop", WEB, secret), None),
}


async def refusal_of(api: AccessApi, call: str, secret: SecretSpec) -> str:
    """Return the message, which must be the same for the stored content and for another one."""
    messages = set()
    for data in (secret.data, b"wrong"):
        with pytest.raises(PermissionDenied) as caught:
            await CALLS[call](api, replace(secret, data=data))
        messages.add(caught.value.message)
    (message,) = messages
    return message


@pytest.mark.parametrize("labels", [{}, label_of("shop")], ids=["no stack", "moved into the stack"])
@pytest.mark.parametrize("call", CALLS)
async def test_the_dns_credentials_cannot_be_guessed(call: str, labels: dict[str, str]) -> None:
    api = await AccessApi.start()
    await api.create_secret("dns", labels)
    await api.writer.write((Create(Proxy(PROXY_NAME, spec=ProxySpec(dns_provider="hetzner", dns_secret="dns"))),))
    api.act_as(OPERATOR)
    message = await refusal_of(api, call, SecretSpec("dns", labels, b"content"))
    assert message == "secret dns: the proxy uses it for certificates, and only an admin may change the proxy"


@pytest.mark.parametrize("call", CALLS)
async def test_an_elevated_services_secret_outside_the_stack_cannot_be_guessed(call: str) -> None:
    api = await AccessApi.start()
    await api.create_secret(KEY.name, {})
    await api.deploy("shop", AGENT, SETTINGS)
    api.act_as(OPERATOR)
    assert "service shop_agent uses it" in await refusal_of(api, call, KEY)


async def test_a_stacks_protected_secret_can_be_deployed_unchanged_but_not_rotated() -> None:
    api = await AccessApi.start()
    await api.deploy("shop", AGENT, KEY, SETTINGS)
    api.act_as(OPERATOR)
    assert (await refusal_of(api, "rotate", KEY)).count("only an admin") == 1
    for call in ("update", "deploy", "plan"):
        await CALLS[call](api, KEY)
    await api.rotate(SETTINGS.name, SETTINGS.data, "config")  # an operator can read it


@pytest.mark.parametrize("newest_stack", ["shop", "blog"])
async def test_a_secret_with_a_version_in_another_stack_cannot_be_guessed(newest_stack: str) -> None:
    api = await AccessApi.start()
    stacks = ("blog", "shop") if newest_stack == "shop" else ("shop", "blog")
    await api.create_secret(KEY.name, label_of(stacks[0]))
    await api.create_secret("shop_key.2", {**label_of(stacks[1]), VERSION_OF_LABEL: KEY.name, VERSION_LABEL: "2"})
    api.act_as(SHOP_OPERATOR)
    await refusal_of(api, "rotate", KEY)


async def test_the_newest_version_cannot_be_guessed_while_an_elevated_service_uses_an_older_one() -> None:
    api = await AccessApi.start()
    await api.deploy("shop", AGENT, KEY, SETTINGS)
    await api.create_secret("shop_key.2", {**label_of("shop"), VERSION_OF_LABEL: KEY.name, VERSION_LABEL: "2"})
    api.act_as(SHOP_OPERATOR)
    assert "shop_agent" in await refusal_of(api, "rotate", KEY)


async def test_an_operator_who_may_rotate_a_secret_learns_that_it_is_unchanged() -> None:
    api = await AccessApi.start()
    await api.deploy("shop", container(secrets=(SecretReference(secret_name=KEY.name),))(WEB), KEY)
    api.act_as(SHOP_OPERATOR)
    response = await api.control.RotatePayload(
        pb.RotatePayloadRequest(kind="secret", name=KEY.name, data=KEY.data), None
    )
    assert (response.name, response.is_new) == (KEY.name, False)


@pytest.mark.parametrize(("role", "digest"), [(UserRole.VIEWER, ""), (UserRole.OPERATOR, "abc")])
async def test_a_viewer_does_not_get_the_digest_of_a_builds_arguments(role: UserRole, digest: str) -> None:
    api = await AccessApi.start()
    api.act_as(UserSpec("vera", role))
    image = ClusterImage("shop_web", keepers=("n1",), holders=("n1",), inputs_digest="abc")
    assert list_response(api.store.view, [image]).images[0].inputs_digest == digest
