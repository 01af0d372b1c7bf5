"""The ports that a cloud's firewall opens: `pyswarm deploy` sets them, and `pyswarm up` checks them (pure)."""

from typing import NamedTuple


class FirewallPorts(NamedTuple):
    first: int
    last: int
    protocol: str

    def __str__(self) -> str:
        """Return the range in the syntax of `deploy up --publish`."""
        return f"{self.first}{f'-{self.last}' if self.last != self.first else ''}/{self.protocol}"
