"""The real Azure provider connected to the fake, on a clock that its pauses advance."""

import hashlib
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from lib.fake_azure.server import FakeAzure
from lib.fake_azure.template import DEPLOYER
from lib.fake_azure.world import SUBSCRIPTION, token_for

from pyswarm.deploy.azure.provider.provider import AzureProvider
from pyswarm.deploy.azure.provider.rest import Endpoints, RestClient
from pyswarm.deploy.azure.spec import SPEC
from pyswarm.deploy.machines.interface import Artefact, DesiredCluster, Options, ProviderContext

KEY = "ssh-ed25519 " + "A" * 68
PACKAGE = b"!<arch> of a test"
DESIRED = DesiredCluster(
    "shop", 3, 2, Artefact("pyswarm_1_amd64.deb", "5" * 64, url="https://packages.test/pyswarm_1_amd64.deb")
)


@dataclass
class Administrator:
    azure: FakeAzure
    folder: Path
    messages: list[str] = field(default_factory=list)
    seconds: float = 0.0
    claims: dict[str, Any] = field(default_factory=dict)

    def provider(self, **given: str | tuple[str, ...]) -> AzureProvider:
        (self.folder / "key.pub").write_text(KEY)
        values = {option.name: option.default for option in SPEC.options if option.default}
        values |= {"subscription": SUBSCRIPTION, "region": "westeurope", "admin-from": "203.0.113.7"}
        values |= {"ssh-key": str(self.folder / "key.pub"), **{key.replace("_", "-"): given[key] for key in given}}
        options = Options({name: (each,) if isinstance(each, str) else each for name, each in values.items()})
        return AzureProvider(ProviderContext(DESIRED.name, options, self.folder, self.messages.append), self.rest())

    def rest(self) -> RestClient:
        url = self.azure.world.url
        return RestClient(Endpoints(url, url), self._token, self._pause, lambda: self.seconds)

    def with_local_package(self, content: bytes = PACKAGE) -> DesiredCluster:
        file = self.folder / "pyswarm_1+g1_amd64.deb"
        file.write_bytes(content)
        return replace(DESIRED, artefact=Artefact(file.name, hashlib.sha256(content).hexdigest(), path=str(file)))

    def _token(self, audience: str) -> str:
        return token_for(DEPLOYER, audience, **self.claims)

    def _pause(self, seconds: float) -> None:
        # Twenty times as fast, so that a deadline is reached in few requests.
        self.seconds += 20 * seconds
