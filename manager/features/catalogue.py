"""The list of features, and the state in memory that some of them share."""

from pyswarm.manager.api.feature import Feature
from pyswarm.manager.features.alerts.feature import alerts
from pyswarm.manager.features.autoscaling.feature import autoscaling
from pyswarm.manager.features.backups.feature import backups
from pyswarm.manager.features.copies.feature import copies
from pyswarm.manager.features.metrics.counters import ManagerCounters
from pyswarm.manager.features.metrics.feature import metrics, metrics_servicer
from pyswarm.manager.features.parts import ManagerParts
from pyswarm.manager.features.reboots.feature import reboots
from pyswarm.manager.features.releases.feature import releases
from pyswarm.manager.features.restore_points.feature import restore_points
from pyswarm.manager.features.routes.feature import routes
from pyswarm.manager.features.usage.collector import LeaderUsage
from pyswarm.manager.features.usage.feature import usage
from pyswarm.manager.features.volumes.cluster.pools import PoolReports
from pyswarm.manager.features.volumes.feature import volumes


def all_features(parts: ManagerParts) -> tuple[Feature, ...]:
    """Hooks are called in this order."""
    pools, samples = PoolReports(), LeaderUsage()
    counters = ManagerCounters(parts.store, parts.failure_log, parts.request_counts)
    scraper = metrics_servicer(parts, counters)
    others = (
        copies(parts),
        routes(parts),
        volumes(parts, pools),
        backups(parts),
        restore_points(parts),
        reboots(parts, pools),
        usage(parts, samples),
        autoscaling(parts, samples),
        metrics(parts, counters, scraper),
        alerts(parts, pools, samples, counters, scraper),
    )
    return (*others, releases(parts, others))
