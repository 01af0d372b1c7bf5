"""The register of what the product relies on beyond the public interfaces of Python and its libraries.

`architecture/test_library_internals.py` compares it with the source. See
docs/contributing/decisions/library-internals.md.
"""

from typing import NamedTuple


class Dependency(NamedTuple):
    """`names` are as `internals_scan.py` reports them; empty for a reliance on behaviour, which no scan finds."""

    file: str
    names: tuple[str, ...]
    reason: str
    on_change: str
    tests: tuple[str, ...]


_IDLE_MEMORY = "architecture/test_idle_memory.py::test_an_idle_daemon_imports_no_heavy_module_it_does_not_need"
_CLIENT = "common/rpc/test_client.py::"
_CORE = "manager/raft/guard/test_core_pinned.py::"
_GC = "manager/store/test_gc_tuning.py::"
_STALLS = "manager/raft/test_stalls.py::"
_PINNED = "PySyncObj is pinned exactly, and a manager refuses to start with another version."

REGISTER = (
    Dependency(
        "common/concurrency/timeouts.py",
        ("asyncio.Timeout.__aenter__ =", "asyncio.Timeout.__aexit__ ="),
        "Before 3.11.3, a timeout raises CancelledError in a task that was cancelled once, also inside libraries.",
        "Later Pythons and users' programs are not patched. It uses public methods, and yields to a backported fix.",
        (
            "common/test_timeouts.py::test_a_timeout_raises_timeout_error_after_a_failed_group",
            "common/test_timeouts.py::test_a_task_cancelled_while_it_waits_with_a_deadline_is_cancelled",
        ),
    ),
    Dependency(
        "common/bytecode_owner.py",
        ("importlib.machinery.SourceFileLoader.set_data =",),
        "Python has no hook for the bytecode that it writes. Only root in a user's installation is patched.",
        "The bytecode stays root's, and the user needs sudo to uninstall. The patch passes on all arguments.",
        ("common/test_bytecode_owner.py::test_the_commands_bytecode_is_cached_and_belongs_to_the_user",),
    ),
    Dependency(
        "common/rpc/core_calls.py",
        ("_cython_call",),
        "grpcio replaces a peer's status after a failed write, and redials for a closed channel while a call exists.",
        "Calls go on without the workaround, and one warning names the consequence.",
        (
            _CLIENT + "test_a_client_that_still_writes_gets_the_peers_final_status",
            _CLIENT + "test_a_closed_channel_connects_no_more_while_the_error_of_its_call_is_kept",
            "common/rpc/test_core_calls.py::test_a_call_of_an_unknown_form_is_left_alone_with_one_warning",
        ),
    ),
    Dependency(
        "common/rpc/handlers.py",
        (),
        "grpcio leaks a message whose read was cancelled, and cancels a call's task just after a write has failed.",
        "The workarounds use public interfaces, and stay correct.",
        ("common/rpc/test_abandoned_streams.py::test_a_message_that_arrives_after_its_read_was_cancelled_is_freed",),
    ),
    Dependency(
        "common/rpc/event_loop.py",
        ("PollerCompletionQueue",),
        "grpcio takes one wake-up per loop iteration, and falls seconds behind on a busy manager.",
        "An unknown reader is left as it is: slower under load, and still correct.",
        ("common/rpc/test_event_loop.py::test_a_burst_of_events_does_not_cost_a_loop_iteration_each",),
    ),
    Dependency(
        "common/rpc/calls.py",
        (),
        "Only the text of grpcio's error tells a refused connection from a slow or an untrusted peer.",
        "An unknown text is shown as it is, and a busy manager gets no extra time to connect.",
        (
            _CLIENT + "test_a_manager_of_another_cluster_is_distinguished_from_one_that_is_down",
            _CLIENT + "test_a_pool_gives_a_busy_manager_more_time_at_each_attempt",
        ),
    ),
    Dependency(
        "proto/v1/__init__.py",
        ("google.protobuf.internal.python_message",),
        "protobuf imports its unused pure-Python implementation, which takes a tenth of a read-only command's time.",
        "The module is only loaded lazily, so it works if it is needed. If it is gone, nothing is done.",
        (_IDLE_MEMORY, "architecture/test_idle_memory.py::test_protobuf_works_without_its_c_extension"),
    ),
    *(
        Dependency(
            file,
            ("sys.modules['ssl'] =",),
            "asyncio loads OpenSSL if it can, which is up to a fifth of these daemons' memory.",
            "If asyncio ever requires ssl, the daemon fails at its start with an ImportError.",
            (_IDLE_MEMORY,),
        )
        for file in ("worker/node.py", "worker/dns/main.py")
    ),
    Dependency(
        "engine/main.py",
        ("sys.modules['ssl'] =", "sys.modules['_hashlib'] ="),
        "asyncio and hashlib load OpenSSL if they can, which takes 2.5 MiB.",
        "If the module is renamed, OpenSSL is loaded. Without built-in digests, hashlib logs an error at the start.",
        ("architecture/test_idle_memory.py::test_the_engine_hashes_without_openssl_and_can_load_it_later",),
    ),
    Dependency(
        "manager/raft/guard/core.py",
        (
            *("_applyCommand", "_checkCommandsToApply", "_getLeader", "self.__dict__['id'] ="),
            *("_SyncObj__doApplyCommand", "_SyncObj__sendAppendEntries"),
            *("_SyncObj__lastResponseTime", "_SyncObj__readonlyNodes"),
            *("pysyncobj.syncobj.createJournal =", "pysyncobj.syncobj.createPoller =", "pysyncobj.syncobj.pickle ="),
            *("pysyncobj.syncobj.PIPE_NOTIFIER_ENABLED =", "pysyncobj.syncobj.monotonicTime ="),
        ),
        "PySyncObj has no public way to replace its journal, its use of pickle or its timing, or to promote a learner.",
        _PINNED,
        (
            _CORE + "test_another_version_is_refused_at_import",
            _CORE + "test_nothing_on_the_way_from_proposal_to_restart_is_unpickled",
            _STALLS + "test_a_leader_that_stalls_again_and_again_keeps_its_term_and_its_followers",
        ),
    ),
    Dependency(
        "manager/raft/guard/guard.py",
        (
            *("_onMessageReceived", "_onNodeConnected", "_onNodeDisconnected"),
            *("_onReadonlyNodeConnected", "_onReadonlyNodeDisconnected"),
        ),
        "A transport of PySyncObj delivers its events through these methods.",
        _PINNED,
        ("manager/raft/test_joining.py::test_a_joining_member_follows_a_leader_that_is_not_in_its_snapshot",),
    ),
    Dependency(
        "manager/raft/disk/journal.py",
        ("_destroy",),
        "PySyncObj calls it on a journal when it stops.",
        _PINNED,
        (_CORE + "test_nothing_on_the_way_from_proposal_to_restart_is_unpickled",),
    ),
    Dependency(
        "manager/store/gc_tuning.py",
        (),
        "Collections would block a manager for seconds. It untracks the nodes of `immutables` maps, whose types are "
        "private, and relies on the collector's generations.",
        "The types are discovered at each start. Objects that it misses are merely visited by the collector.",
        (
            _GC + "test_nothing_of_the_store_is_walked_after_the_first_collection",
            _GC + "test_what_a_map_held_is_freed_with_it_all_the_same",
            _GC + "test_young_objects_are_collected_periodically_even_without_net_allocation",
        ),
    ),
)
