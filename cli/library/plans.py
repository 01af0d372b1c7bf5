"""The common form of a change that is predicted before it is made, so that every interface predicts the same."""

from abc import abstractmethod

from msgspec import Struct

from pyswarm.cli.client.control import ControlClient
from pyswarm.proto.errors import Problem


class Plan(Struct, frozen=True, kw_only=True):
    """Returned by a function `plan_…`, which writes nothing. Its texts are not escaped."""

    effect: str
    """What happens, in whole sentences."""
    details: tuple[str, ...] = ()
    """Lines for a fixed-width font, such as the differences between two specs."""
    warnings: tuple[Problem, ...] = ()
    is_risky: bool = False
    """Whether a user who is present should be asked first, because of the warnings."""
    version: int = 0
    """That of the service or node from which the plan was made, or the number of a release."""

    @abstractmethod
    async def apply(self, client: ControlClient) -> object:
        """Make the change, without waiting for its effect. Raises OutOfSequence if the plan is outdated."""
