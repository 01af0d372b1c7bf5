"""Base 36, the alphabet of object ids and join tokens."""

from typing import Final

ALPHABET: Final = "0123456789abcdefghijklmnopqrstuvwxyz"

ID_LENGTH: Final = 25
"""Characters of an object id: about 129 bits (SwarmKit identity/randomid.go)."""


def encode_base36(number: int, length: int) -> str:
    """Return `number` in base 36, left-padded with zeros to `length` characters."""
    digits = []
    while number:
        number, rest = divmod(number, 36)
        digits.append(ALPHABET[rest])
    return "".join(reversed(digits)).rjust(length, "0")
