"""Boot settings, which a template passes in the user-data. Any process can read them, so they hold no secret."""

from pathlib import Path
from typing import Annotated, Final, Literal

import msgspec

from pyswarm.proto.errors import InvalidArgument

FILE: Final = Path("/etc/pyswarm/boot.json")
REGISTRIES_KEY: Final = "registries"

Role = Literal["manager", "worker"]


class BootSettings(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    provider: Literal["aws", "azure"]
    cluster: Annotated[str, msgspec.Meta(min_length=1)]
    role: Role

    artefact: str
    """The tarball or the .deb of `make package`: `https://…`, `http://…`, or on AWS `s3://bucket/key`."""

    sha256: Annotated[str, msgspec.Meta(pattern="^[0-9a-f]{64}$")]

    artefact_is_private: bool = False
    """On Azure: the artefact is a blob that is read as the managed identity `cloud["client_id"]`."""

    data_devices: tuple[str, ...] = ()
    """Path patterns. The first matching disk that is blank or already formatted for pyswarm holds /var/lib/pyswarm."""

    address_pool: str = ""
    """Address pool for cluster networks; it must not overlap the machines' network. Empty means `init`'s default."""

    wait_seconds: Annotated[int, msgspec.Meta(gt=0)] = 900
    """If the machine is not a node after this time, it signals failure to the template, and keeps trying."""

    cloud: dict[str, str] = {}
    """Provider settings. The installer reads AWS's `region`, `stack` and `resource`, and Azure's `client_id`."""

    @property
    def registries(self) -> tuple[str, ...]:
        """The hosts to pull from with the machine's identity.

        They are a comma-separated value in `cloud`, because earlier versions reject unknown keys anywhere else.
        """
        return tuple(filter(None, self.cloud.get(REGISTRIES_KEY, "").split(",")))


def parse(text: bytes) -> BootSettings:
    try:
        return msgspec.json.decode(text, type=BootSettings)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise InvalidArgument(
            f"invalid {FILE}: {error}", remedy="Correct the template's parameters, and replace the machine."
        ) from error
