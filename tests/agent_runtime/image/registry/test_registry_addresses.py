"""A registry gets its login however its address is spelled."""

from typing import Any, NoReturn

import pytest
from lib.images.faulty_registry import faulty_registry
from lib.images.oci_images import entry, layer_tar, make_image

from pyswarm.agent_runtime.image.registry.client import Registry
from pyswarm.agent_runtime.image.registry.mirrors import Mirror
from pyswarm.agent_runtime.image.registry.settings import RegistrySettings
from pyswarm.agent_runtime.image.registry.transport import HttpTransport
from pyswarm.common.values.image_reference import ImageReference, parse_reference
from pyswarm.proto.model.logins import Login


class Intercepted(Exception):
    """Carries the address and the authorization of a request that was not sent."""


class InterceptingTransport(HttpTransport):
    def request(self, _session: Any, _method: str, address: str, *, authorization: str = "", **_: Any) -> NoReturn:
        raise Intercepted(address, authorization)


@pytest.mark.parametrize(
    ("host", "address"), [("registry.test:443", "https://registry.test/v2/"), ("localhost:80", "http://localhost/v2/")]
)
async def test_a_registry_named_with_the_default_port_gets_the_login(host: str, address: str) -> None:
    async with Registry(
        ImageReference(host, ""), InterceptingTransport(RegistrySettings()), login=Login(registry_token="t")
    ) as registry:
        with pytest.raises(Intercepted) as raised:
            await registry.check_login()
    assert raised.value.args == (address, "Bearer t")


async def test_the_challenge_of_a_mirror_with_capital_letters_is_answered() -> None:
    async with faulty_registry(make_image(layer_tar(entry("file", b"x")))) as served:
        served.token = "abc"
        wanted, mirror = parse_reference(served.reference), Mirror(f"http://LOCALHOST:{served.host.partition(':')[2]}")
        async with Registry(wanted, HttpTransport(RegistrySettings()), mirror=mirror) as registry:
            assert await registry.manifest(wanted.tag)
