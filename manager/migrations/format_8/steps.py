"""The conversions to format 8, in their order (pure). migrations/steps.py has the rules for a step."""

from typing import Final

from pyswarm.manager.migrations.format_8.plain_paths import record_plain_paths
from pyswarm.manager.migrations.format_8.releases import store_histories, store_releases
from pyswarm.manager.migrations.format_8.restart_counters import separate_restarts
from pyswarm.manager.migrations.format_8.services import defer_defaults, store_keeps

STEPS: Final = (
    store_keeps,
    separate_restarts,
    defer_defaults,
    record_plain_paths,
    store_releases,
    store_histories,
)
