"""The container list as `docker compose` gets it on a node with the tasks of a project (pure)."""

from pyswarm.common.docker_api.container_state import ContainerView
from pyswarm.common.docker_api.filters import Filters
from pyswarm.common.specs.compose_labels import CONFIG_HASH_LABEL
from pyswarm.common.values.container_name import COMPOSE_NAME_LABEL
from pyswarm.proto.errors import FailedPrecondition
from pyswarm.proto.model.objects import PROJECT_LABEL


def for_compose(matching: list[ContainerView], filters: Filters, *, include_all: bool) -> list[ContainerView]:
    """Keep `docker compose` from changing the tasks of a project. Other clients' lists are returned unchanged.

    Its `ps` and `exec` list running containers. The commands that would replace or remove tasks list all of them, and
    get FailedPrecondition, unless they have containers of their own to work on.
    """
    selectors = filters.values("label")
    projects = [text.partition("=")[2] for text in selectors if text.startswith(f"{PROJECT_LABEL}=")]
    if CONFIG_HASH_LABEL not in selectors or not projects:
        return matching
    own = [item for item in matching if item.is_standalone]
    # Any spec or image can have Compose's labels, but only the agent sets this one.
    tasks = [item for item in matching if COMPOSE_NAME_LABEL in item.container.config.labels and not item.is_standalone]
    if include_all and tasks and not own:
        raise FailedPrecondition(
            f"project {projects[0]} runs as a stack of pyswarm, so `docker compose` can only run `ps` and `exec` on it",
            remedy="Use `pyswarm up`, `pyswarm down` or `pyswarm compose`.",
        )
    return own or tasks
