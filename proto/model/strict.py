"""The base class of all model records, which rejects unknown fields."""

import msgspec


class Struct(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Decoding fails on an unknown field, so that data added by a newer version is never dropped silently."""
