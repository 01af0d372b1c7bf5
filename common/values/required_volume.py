"""What the managers tell a node about a `local` volume that it must have. `node/required_volumes.py` stores it."""

from msgspec import Struct


class RequiredVolume(Struct, frozen=True, omit_defaults=True):
    """`service` wrote the volume on this node, or an earlier service of that name did if `is_inherited` is set."""

    service: str
    is_inherited: bool = False
