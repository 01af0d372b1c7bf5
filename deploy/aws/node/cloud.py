"""The `deploy/boot` cloud interface on AWS. The policies in cluster.yaml allow exactly these calls.

PATH/board/KEY      String          PATH is /pyswarm/STACK/ID, so a new stack with an old name sees no old data
PATH/tokens/ROLE    SecureString
"""

import os

import aiohttp
import msgspec

from pyswarm.deploy.aws.node.calls import Answer, Calls
from pyswarm.deploy.aws.node.metadata import Metadata
from pyswarm.deploy.boot.port import Cloud, Identity, Notice
from pyswarm.deploy.boot.settings import FILE, BootSettings, Role
from pyswarm.proto.clock import SYSTEM_CLOCK
from pyswarm.proto.errors import InvalidArgument, Unavailable

HOOK = "leave"
HOOK_SECONDS = 390.0
"""The hook's HeartbeatTimeout, minus the time that the notice may take to arrive."""

_NEEDED = ("region", "stack", "resource", "path", "group")


class _Parameter(msgspec.Struct, rename="pascal"):
    value: str


class _Found(msgspec.Struct, rename="pascal"):
    parameter: _Parameter


def connect(settings: BootSettings, session: aiohttp.ClientSession, *, metadata_url: str) -> Cloud:
    if missing := [key for key in _NEEDED if not settings.cloud.get(key)]:
        raise InvalidArgument(
            f"`cloud` in {FILE} lacks {', '.join(missing)}", remedy="Use the template of this version of pyswarm."
        )
    metadata = Metadata(session, metadata_url, SYSTEM_CLOCK)
    return Aws(settings, metadata, Calls(session, metadata, settings.cloud["region"], os.environ, SYSTEM_CLOCK))


class Aws:
    def __init__(self, settings: BootSettings, metadata: Metadata, calls: Calls) -> None:
        self._told, self._metadata, self._calls = settings.cloud, metadata, calls
        self._tags = [{"Key": "pyswarm:cluster", "Value": settings.cluster}]
        self._existing: set[str] = set()

    async def identity(self) -> Identity:
        return await self._metadata.identity()

    async def read(self, key: str) -> str | None:
        return await self._get(f"board/{key}")

    async def create(self, key: str, text: str) -> bool:
        return await self._create(f"board/{key}", text, "String")

    async def write(self, key: str, text: str) -> None:
        await self._put(f"board/{key}", text, "String")

    async def read_secret(self, role: Role) -> str | None:
        return await self._get(f"tokens/{role}")

    async def write_secret(self, role: Role, text: str) -> None:
        await self._put(f"tokens/{role}", text, "SecureString")

    async def notice(self) -> Notice | None:
        if (seconds := await self._metadata.spot_seconds_left()) is not None:
            return Notice("spot interruption", seconds)
        if await self._metadata.is_being_terminated():
            return Notice("scale-in", HOOK_SECONDS, handle=HOOK)
        return None

    async def release(self, notice: Notice) -> None:
        if not notice.handle:
            return
        answer = await self._calls.query(
            "autoscaling",
            "CompleteLifecycleAction",
            AutoScalingGroupName=self._told["group"],
            LifecycleHookName=notice.handle,
            InstanceId=await self._metadata.instance_id(),
            LifecycleActionResult="CONTINUE",
        )
        _must_be_heard(answer)

    async def signal(self, *, succeeded: bool, reason: str) -> None:
        del reason  # SignalResource carries none; it is on the machine's console
        answer = await self._calls.query(
            "cloudformation",
            "SignalResource",
            StackName=self._told["stack"],
            LogicalResourceId=self._told["resource"],
            UniqueId=await self._metadata.instance_id(),
            Status="SUCCESS" if succeeded else "FAILURE",
        )
        _must_be_heard(answer)

    async def _get(self, name: str) -> str | None:
        answer = await self._calls.ssm("GetParameter", Name=f"{self._told['path']}/{name}", WithDecryption=True)
        if answer.code == "ParameterNotFound":
            self._existing.discard(name)
            return None
        answer.must_be_good()
        try:
            return msgspec.json.decode(answer.body, type=_Found).parameter.value
        except (msgspec.DecodeError, UnicodeError, RecursionError) as error:
            raise Unavailable(f"AWS's answer for the parameter {name} has an unknown form: {error}") from error

    async def _put(self, name: str, text: str, kind: str) -> None:
        # Tags are only accepted by a call that does not overwrite.
        if name in self._existing or not await self._create(name, text, kind):
            (await self._send(name, text, kind, Overwrite=True)).must_be_good(hiding=text)

    async def _create(self, name: str, text: str, kind: str) -> bool:
        answer = await self._send(name, text, kind, Overwrite=False, Tags=self._tags)
        is_there = answer.code == "ParameterAlreadyExists"
        if not is_there:
            answer.must_be_good(hiding=text)
        self._existing.add(name)
        return not is_there

    async def _send(self, name: str, text: str, kind: str, **more: object) -> Answer:
        # An account's default may be the paid tier.
        path = f"{self._told['path']}/{name}"
        return await self._calls.ssm("PutParameter", Name=path, Value=text, Type=kind, Tier="Standard", **more)


def _must_be_heard(answer: Answer) -> None:
    """Both services return a ValidationError when nothing is waiting for the signal (any more), which is harmless."""
    if answer.code != "ValidationError":
        answer.must_be_good()
