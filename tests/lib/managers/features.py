"""The features of a manager that is not running, and the core's planners with their hooks, as the API calls them."""

from dataclasses import fields
from functools import partial
from unittest.mock import MagicMock

from pyswarm.manager.core.operations import secret_rotation, services, stacks
from pyswarm.manager.core.orchestrator.updates import rolling_update
from pyswarm.manager.features.catalogue import all_features
from pyswarm.manager.features.parts import ManagerParts

PARTS = ManagerParts(**{field.name: MagicMock() for field in fields(ManagerParts)})
FEATURES = all_features(PARTS)
"""Only the hooks work. The loops and servicers have no store."""

SIMULATE_STEPS = [feature.simulate for feature in FEATURES if feature.simulate]

create_service = partial(services.create_service, hooks=FEATURES)
update_service = partial(services.update_service, hooks=FEATURES)
apply_stack = partial(stacks.apply_stack, hooks=FEATURES)
rollback_stack = partial(stacks.rollback_stack, hooks=FEATURES)
rotate_payload = partial(secret_rotation.rotate_payload, hooks=FEATURES)
start_rollback = partial(rolling_update.start_rollback, hooks=FEATURES)
