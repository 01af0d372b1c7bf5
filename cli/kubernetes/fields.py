"""The classification of a Kubernetes type's fields: supported, without effect, ignored with a warning, or refused.

Each module declares the tables of the types that it translates, and docs/generate.py prints them. `reader.py` applies
a table to a mapping of the manifest.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import cached_property


@dataclass(frozen=True)
class Fields:
    """All fields of one type. A field that is in none of the four groups is refused as unknown.

    `type_name` is the type's name in the Kubernetes API reference. `supported` maps each field to its translation,
    `warned` to the reason why it is ignored (a lower-case clause), and `refused` to a remedy (a sentence). A warned or
    refused field is accepted if its value is in `defaults`. `meaningful_if_empty` fields are checked even if `{}`.
    """

    type_name: str
    supported: Mapping[str, str] = field(default_factory=dict)
    without_effect: tuple[str, ...] = ()
    warned: Mapping[str, str] = field(default_factory=dict)
    refused: Mapping[str, str] = field(default_factory=dict)
    defaults: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    meaningful_if_empty: tuple[str, ...] = ()

    @cached_property
    def accepted(self) -> frozenset[str]:
        """The fields that cause no message."""
        return frozenset((*self.supported, *self.without_effect))

    @cached_property
    def names(self) -> frozenset[str]:
        return self.accepted | {*self.warned, *self.refused}
