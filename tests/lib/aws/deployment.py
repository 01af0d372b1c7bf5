"""A deployment on the AWS mock, opened as `pyswarm deploy` would open it."""

import hashlib
import json
from collections.abc import Iterable
from fnmatch import fnmatchcase
from pathlib import Path

from lib.aws.metadata import Instance
from lib.aws.mock import OWN_ADDRESS, AwsMock
from lib.aws.template import REGION

from pyswarm.deploy.aws.api import AwsApi
from pyswarm.deploy.aws.provider import AwsProvider
from pyswarm.deploy.aws.refresh import TEMPLATE
from pyswarm.deploy.aws.spec import SPEC
from pyswarm.deploy.machines.interface import Artefact, DesiredCluster, Options, ProviderContext

PUBLIC_KEY = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEB"
PACKAGE = "pyswarm_0.8.0+g1_amd64.deb"


def options_of(**given: str | list[str]) -> Options:
    values = {each.name: (each.default,) for each in SPEC.options if each.default}
    for name, value in {"region": REGION, "admin_from": OWN_ADDRESS, **given}.items():
        values[name.replace("_", "-")] = (value,) if isinstance(value, str) else tuple(value)
    return Options(values)


def not_in_the_guide(actions: Iterable[str]) -> list[str]:
    """Return the actions that the IAM policy in the guide does not allow. IAM ignores their case."""
    guide = (TEMPLATE.parents[2] / "docs/guides/aws.md").read_text()
    policy = json.loads(guide.partition("```json")[2].partition("```")[0])
    patterns = [action.lower() for statement in policy["Statement"] for action in statement["Action"]]
    return sorted(each for each in actions if not any(fnmatchcase(each.lower(), pattern) for pattern in patterns))


class Deployment:
    def __init__(self, aws: AwsMock, name: str, folder: Path) -> None:
        self._aws, self.name, self.folder = aws, name, folder
        self.stack = f"pyswarm-{name}"
        self.messages: list[str] = []
        (folder / "key.pub").write_text(f"{PUBLIC_KEY} me@here\n")
        self._api = AwsApi(REGION)

    def provider(self, **options: str | list[str]) -> AwsProvider:
        given = options_of(ssh_key=str(self.folder / "key.pub"), **options)
        return AwsProvider(ProviderContext(self.name, given, self.folder, self.messages.append), self._api)

    def desired_state(
        self, managers: int = 3, workers: int = 2, *, content: bytes = b"!<arch>\n", name: str = PACKAGE
    ) -> DesiredCluster:
        (self.folder / name).write_bytes(content)
        artefact = Artefact(name, hashlib.sha256(content).hexdigest(), path=str(self.folder / name))
        return DesiredCluster(self.name, managers, workers, artefact)

    def machines(self, role: str = "") -> list[Instance]:
        return [each for each in self._aws.machines() if each.stack == self.stack and role in ("", each.role)]
