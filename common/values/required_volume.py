"""What the managers tell a node about a `local` volume that it must have. `node/required_volumes.py` stores it."""

from msgspec import Struct


class RequiredVolume(Struct, frozen=True, omit_defaults=True):
    """`service` has data in the volume. `is_inherited` means that an earlier service of the same name wrote it."""

    service: str
    is_inherited: bool = False
