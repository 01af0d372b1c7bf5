"""What a rolling upgrade from the previous release, 0.7.0, needs of this one (pure). The next release empties it.

Each name states one fact about that release's daemons or clients. Code that exists only because of the fact refers to
the name, as in `if previous_release.AGENTS_LACK_X and ...`, so that deleting the name makes the type checker list that
code. Stored data is a different matter: it must open for ever, and manager/migrations converts it.

Every command imports this module, so it imports nothing of pyswarm.
"""

from collections.abc import Collection
from typing import Final

# Its managers, as this release's clients and agents meet them.

MANAGERS_NEED_CLIENT_FLAGS: Final = True
"""They take a request without `removes_newer_fields`, `removes_route_options` or `reads_copy_id` for that of a client
which does not know those features. This release's managers ignore the flags.
"""

MANAGERS_NEED_NODE_FEATURES: Final = True
"""They take a node without `exclusive-mounts`, `root-rotation`, `served-ports` or `lost-volumes` for an older one."""

PEERS_NEED_CAPABILITY_FLAGS: Final = True
"""Its managers share Raft addresses, and its nodes a folder's merge state, only with a peer that asks for them."""


MANAGERS_MAY_LACK_TICKET_KEY: Final = True
"""In a cluster that was created before 0.3.0, they sign image tickets only with the root's key."""

MANAGERS_LACK_RELEASES: Final = True
"""They refuse `ApplyStackRequest.options`, and store no release, so `stack deploy` follows the services itself.

While one of them remains, an upgraded leader stores a `stack deploy` as they do.
"""

MANAGERS_LACK_HANG_UP: Final = True
"""They refuse `ExecConfig.hangs_up`."""


MANAGERS_LACK_LOG_SEARCH: Final = True
"""They ignore `SubscribeLogsRequest.search` and `LogOptions.text`, and send no `SearchPlan`."""


def managers_ignore_port_labels(labels: Collection[str]) -> bool:
    """They would store a label that restricts a port, and open the port. A request's `has_port_labels` stops them."""
    return "com.pyswarm.ports.private" in labels or "com.pyswarm.ports.loopback" in labels


# Its agents and runtimes, as this release's managers and clients meet them.


def is_agents_report_of_power_loss(error: str) -> bool:
    """They send no reason code with the error that ends such a task."""
    return error.startswith("the machine went down ")


AGENTS_BIND_ENCRYPTED_TUNNEL: Final = True
"""They leave behind a tunnel inside WireGuard that has a fixed source address, which a key rotation must change."""

AGENTS_LACK_PATH_ENCRYPTION: Final = True
"""They use WireGuard only for encrypted networks, send probes without a note, and cannot follow a key rotation."""

AGENTS_LACK_LOG_SEARCH: Final = True
"""They keep no logs of removed tasks, and would ignore a search's filters. They set no `searches` when they listen."""

AGENTS_NAME_NO_VOLUMES: Final = True
"""They ignore `Task.keeps_volumes`, so a named mount in place of an anonymous volume would start empty."""

CLOUD_TABLE_NAME: Final = "pyswarm_cloud"
"""The nftables table with which its cloud machines block the metadata service for all containers, until they reboot."""

AGENTS_NEED_SUPPORT_FLAG: Final = True
"""One that uses Docker Engine joins only if the manager's response has `admits_engine_nodes`."""

# One node's daemons. They can differ if pyswarmd was killed before the upgrade, and its successor has adopted some.

RUNTIME_FEATURES_FOR_AGENTS: Final = """
    create_subpath expand_variables fs_group is_image keeps_files layer_limit_bytes merge_image merge_path
    relayed_builds run_as_non_root secret_variables seed_image task_directory user_namespace writable
""".split()  # noqa: SIM905
"""Its agents refuse to use these fields of a runtime that does not list them in `RuntimeVersion.features`."""

SETTLES_FILES: Final = "settles_files"
"""Its runtimes lack SettleFiles, and this feature. An ended task's files then stay until its containers are removed."""

RUNTIMES_LACK_LOG_ARCHIVE: Final = True
"""Its runtimes do not serve `NodeLogs`."""

# Its clients, as this release's daemons meet them.

RESTART_STEP: Final = 1_000_000
"""They restart a service that keeps its files by adding this to its `force_update`."""

CLIENTS_NEED_SUPPORT_FLAGS: Final = True
"""They take a response without `can_store`, `is_retainable` or `keeps_all` for that of a daemon which lacks the
feature. This release's clients ignore the flags.
"""

CLIENTS_STAGE_UP: Final = True
"""Their `up` would apply its own stages and undo. It sets `ApplyStackRequest.is_staged_by_client`, and is refused."""
