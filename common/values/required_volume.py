"""What the managers tell a node about a `local` volume that it must have. `node/required_volumes.py` stores it."""

from msgspec import Struct


class RequiredVolume(Struct, frozen=True, omit_defaults=True):
    """`service` wrote the volume on this node. With `is_inherited`, an earlier service of the same name did."""

    service: str
    is_inherited: bool = False
