"""Parse `pull_policy`, which says whether `up` looks a tag up again. Nodes always pull an image that they lack."""

import re
from enum import Enum

from pyswarm.cli.compose.conventions.model import Project
from pyswarm.cli.compose.reader import Section
from pyswarm.cli.compose.trees import services_of


class PullPolicy(Enum):
    MISSING = "keep the digest that is deployed, unless the image's name has changed"
    ALWAYS = "look the tag up again"
    NEVER = "like MISSING; with `build`, never use a registry's image instead"
    BUILD = "build the image"


_POLICIES = {
    "missing": PullPolicy.MISSING,
    "if_not_present": PullPolicy.MISSING,
    "never": PullPolicy.NEVER,
    "build": PullPolicy.BUILD,
    # The time of the last look-up is not stored, and a look-up is cheap.
    **dict.fromkeys(("always", "refresh", "daily", "weekly"), PullPolicy.ALWAYS),
}
_INTERVAL = re.compile(r"every_(?:[0-9]++[wdhms])+")


def pull_policies(project: Project) -> dict[str, PullPolicy]:
    """Return the policy of each service, by its key in the file. Raises InvalidStackFile."""
    return {name: pull_policy_of(service) for name, service in services_of(project.tree).items()}


def pull_policy_of(service: Section) -> PullPolicy:
    """Raises InvalidStackFile."""
    if _INTERVAL.fullmatch(service.text("pull_policy")):
        return PullPolicy.ALWAYS
    return service.choice("pull_policy", _POLICIES, PullPolicy.MISSING)
