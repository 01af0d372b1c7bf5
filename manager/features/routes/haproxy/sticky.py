"""The rules that keep a client on one task (pure). docs/contributing/decisions/sticky-sessions.md explains the design.

Each task is a server whose cookie is a digest of the task's id. The list lags behind the cluster by a reload. Until
then the proxy's node refuses connections to a task that is not serving, and HAProxy retries with another task, or with
the virtual IP if none is left.
"""

from typing import Final

from pyswarm.manager.features.routes.haproxy.files import digest
from pyswarm.manager.features.routes.haproxy.maps import Section
from pyswarm.manager.features.routes.haproxy.servers import with_pool_key

POOL_RULE_BYTES: Final = 700
TASK_BYTES: Final = 210
"""Upper bounds on what an empty pool, and each of its tasks, add to a section of haproxy.cfg."""

_WEIGHT: Final = 10
"""HAProxy draws from a hash ring with 16 points per unit of weight. Fewer points would make the shares uneven."""


def sticky_rules(section: Section) -> list[str]:
    """These lines must follow `server_lines`."""
    if (pool := section.pool) is None:
        return []
    # Services that share a host each have a cookie of their own.
    cookie = f"pyswarm-{digest(pool.service_id)[:8]}"
    # A starting task is listed early, so that every proxy knows its cookie by the time one of them hands it out.
    servers = [
        f"server {task.id[:12]} {task.address}:{pool.port} cookie {digest(task.id)}"
        f" weight {_WEIGHT if task.is_serving else 0}"
        for task in pool.tasks
    ]
    return [
        # Round-robin would start at the same task after every reload, which is just when clients move.
        "balance random",
        f"cookie {cookie} insert indirect nocache httponly attr SameSite=Lax",
        f"http-after-response replace-header set-cookie '^({cookie}=.*)' '\\1; Secure'"
        " if { var(txn.scheme) -m str https }",
        # A client moves only if its own connection fails, not because that of another client did.
        "option persist",
        "option redispatch 1",
        f"retries {len(pool.tasks) + 3}",
        # One failed connection takes a task out of the rotation. The checks only bring it back.
        "default-server check no-check-ssl inter 24h fastinter 1s downinter 1s rise 1"
        " observe layer4 error-limit 1 on-error mark-down",
        *with_pool_key(servers),
    ]
