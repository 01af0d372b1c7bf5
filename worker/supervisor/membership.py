"""pyswarmd's cluster membership operations: init, join, role changes and leave. Each succeeds or is rolled back.

`transitions.py` computes the node record after each operation; this module writes it and acts on it.
"""

import asyncio
import os
import signal
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from dataclasses import replace
from typing import Any

from pyswarm.common.log import get_logger
from pyswarm.common.node.advertising import is_assigned
from pyswarm.common.node.manager_ports import listening_ports
from pyswarm.common.node.node_record import NodeRecord, managers_from_json, read_node_record, to_json
from pyswarm.common.stored_paths import path_exists
from pyswarm.proto.errors import FailedPrecondition, Reason, SwarmError
from pyswarm.proto.paths import NodePaths
from pyswarm.worker import node_file
from pyswarm.worker.supervisor import docker_engine, requests, transitions
from pyswarm.worker.supervisor.advertise_check import check_ports_free, check_reachable
from pyswarm.worker.supervisor.node_daemons import NodeDaemons, ReportProgress
from pyswarm.worker.supervisor.one_shots import OneShotRunner, one_shot_runner
from pyswarm.worker.supervisor.pinned_code import PinnedCode
from pyswarm.worker.supervisor.transitions import NewNodeIdentity

log = get_logger(__name__)

Response = dict[str, Any]

LEAVE_SECONDS = 45.0
"""How long leaving may take: notifying the managers and stopping every container within its grace period."""

REJOIN_SECONDS = 15.0
"""How long a node that was given a manager's new address waits for a session. The quorum may need other nodes first."""

NOT_IN_CLUSTER = 'This node is not part of a cluster. Use "pyswarm init" or "pyswarm join" to make it one.'
ROLLED_BACK = "All changes were rolled back."

_ENROLL = "pyswarm.worker.join"


class Membership:
    """Handles pyswarmd's operations (`init`, `join`, `leave` and others) and its daemons' notifications."""

    def __init__(self, paths: NodePaths, run: OneShotRunner | None = None) -> None:
        self._paths = paths
        self._run = run or one_shot_runner(paths)
        self.daemons = NodeDaemons(paths)
        self.code = PinnedCode(paths)
        self._lock = asyncio.Lock()

    def record(self) -> NodeRecord | None:
        """Return this node's record, or None. Raises FailedPrecondition if the record is damaged."""
        return read_node_record(self._paths.node_file)

    async def resume(self) -> None:
        """Start what this node should run: after a boot, or after pyswarmd itself was restarted."""
        self._recover_certificates()
        self.daemons.floating.adopt()
        await self._sync_dns_daemon()
        try:
            record = self.record()
        except FailedPrecondition as error:
            # Keep running: the remedy is to leave the cluster, which needs pyswarmd.
            log.error(
                "failed to read the node record; not rejoining the cluster", reason=error.message, remedy=error.remedy
            )
            self.daemons.runtime.start()
            return
        if record is not None and not record.is_manager:
            # pyswarmd may have exited after recording the demotion, but before stopping the manager.
            await self.daemons.end_manager()
        self.daemons.start(record)

    async def end_tasks(self, request: requests.EndTasks) -> Response:
        """On machine shutdown: have the worker stop its containers gracefully, then stop all daemons.

        Does not wait for other operations, because the shutdown proceeds regardless.
        """
        await self.daemons.floating.end()
        # SIGUSR2 makes the worker stop its tasks and notify the managers before it exits.
        await self.daemons.task_daemon.stop(signal.SIGUSR2, seconds=request.seconds)
        await self.daemons.names.end()
        await self.daemons.engine.end()
        await self.daemons.stop()
        return {}

    # -- user operations

    async def status(self) -> Response:
        record = self.record()
        daemons = [
            {
                "name": d.name,
                "pid": d.process.pid if d.process is not None else 0,
                "running": d.process is not None,
                "restarts": d.restarts,
                "says": d.exit_message() if d.crash_looping.is_set() else "",
                "responding": not (reason := self.daemons.watchdog.problem_of(d)),
                "reason": reason,
            }
            for d in self.daemons.all
            if d.is_supervised
        ]
        fields = to_json(record) if record is not None else {}
        return {
            **{name: fields.get(name, "") for name in ("node_id", "cluster_id", "role", "advertise_addr")},
            "managers": fields.get("managers", []),
            "advertise_name": fields.get("advertise_name", ""),
            "labels": fields.get("labels", {}),
            "ports": {name: fields[name] for name in ("port", "raft_port", "former_ports") if name in fields},
            "engine_address": fields.get("engine_address", ""),
            "data_root": str(self._paths.data_root),
            "daemons": daemons,
            "other_pids": {"pyswarmd": os.getpid(), "pyswarm-spawner": self.daemons.watchdog.spawner_pid},
            "docker_api": {"addresses": self.daemons.engine.addresses, "troubles": self.daemons.engine.problems},
            "locked": self.daemons.manager.locked.is_set(),
            "trouble": dict(zip(("message", "remedy"), self.daemons.problem, strict=True)),
            "restart": {"message": self.code.outdated, "remedy": self.code.remedy} if self.code.outdated else {},
        }

    async def init(self, request: requests.Init, report: ReportProgress) -> Response:
        async with self._membership_transaction():
            _check_new_manager_ports(request)
            if warning := await check_reachable(request.advertise_addr, port=request.port):
                await report(warning)
            await report("creating the cluster's root certificate")
            identity = self._record_identity(await self._run("pyswarm.manager.member.bootstrap", request.options))
            await self._start_as_member(self._first_manager(identity, request, _new_raft_id(), is_new=True), report)
            return {"node_id": identity.node_id, "cluster_id": identity.cluster_id}

    async def restore(self, request: requests.Restore, report: ReportProgress) -> Response:
        async with self._membership_transaction():
            _check_new_manager_ports(request)
            if warning := await check_reachable(request.advertise_addr, port=request.port):
                await report(warning)
            await report("reading the backup")
            result = await self._run("pyswarm.manager.member.restore", {**request.options, "raft_id": _new_raft_id()})
            identity = self._record_identity(result)
            await self._start_as_member(self._first_manager(identity, request, result["raft_id"], is_new=False), report)
            summary = {
                key: result[key] for key in ("node_id", "cluster_id", "services", "nodes", "removed", "stranded")
            }
            backups = {key: result.get(key, []) for key in ("targets", "backed_up_volumes", "services_without_images")}
            return {
                **summary,
                **backups,
                "automation": result.get("automation", {}),
                "autolock": bool(identity.unlock_key),
            }

    async def join(self, request: requests.Join, report: ReportProgress) -> Response:
        async with self._membership_transaction():
            if request.engine_address:
                docker_engine.check_can_switch(self._paths, request.engine_address)
            await report(f"requesting a certificate from {request.remote}")
            options = {**request.options, "addr": request.advertise_addr, "for_a_session": True}
            result = await self._run(docker_engine.ONE_SHOT if request.engine_address else _ENROLL, options)
            self._paths.certificates.with_name("certificates.new").rename(self._paths.certificates)
            record = transitions.joined(
                NewNodeIdentity.of(result),
                result["role"],
                managers_from_json(result["managers"]),
                advertise_addr=request.advertise_addr,
                listen_addr=request.listen_addr,
                remote=request.remote,
                raft_id=_new_raft_id(),
                engine_address=request.engine_address,
            )
            if request.engine_address:
                await docker_engine.stop_own_runtime(self._paths, self.daemons, self._run, report)
            # The managers registered it when they issued its certificate, and a node cannot remove itself.
            remedy = (
                "All changes on this machine were rolled back. The managers still list its node: "
                f"run `pyswarm node rm --force {record.node_id}` on one of them."
            )
            if record.is_manager:  # only the managers know the token's role
                _check_new_manager_ports(request, remedy=remedy)
            await self._start_as_member(_with_request_options(record, request), report, remedy=remedy)
            return {"node_id": record.node_id, "role": record.role}

    async def force_new_cluster(self, request: requests.ForceNewCluster, report: ReportProgress) -> Response:
        """Make this manager the only one of its cluster, from the state on its disk. Containers keep running."""
        async with self._lock:
            record = self._require_member()
            if not record.is_manager:
                raise FailedPrecondition("This node is not a manager.", remedy="Run it on a surviving manager.")
            manager = self.daemons.manager
            self.daemons.require_unlocked()
            await report("stopping this manager")
            await manager.stop()
            await report("removing the other managers")
            try:
                options = {"raft_id": _new_raft_id(), "unlock_keys": manager.unlock_keys}
                result = await self._run("pyswarm.manager.member.recover", {**request.options, **options})
            except BaseException:
                manager.start()
                raise
            # The worker still knows the lost managers; restart it with only this one.
            await self.daemons.worker.stop()
            if request.options.get("advertise_addr"):
                record = _advertising(record, result["advertise_addr"], request)
            record = transitions.sole_manager(
                record, advertise_addr=result["advertise_addr"], raft_id=result["raft_id"]
            )
            await self._start_as_member(
                transitions.with_data_path(record, request.data_path_addr),
                report,
                remedy=f"This is now the only manager. Its previous Raft state is in {self._paths.manager}"
                "/raft.replaced.",
            )
            return {"node_id": result["node_id"], "removed": result["removed"], "stranded": result["stranded"]}

    async def readdress(self, request: requests.Readdress, report: ReportProgress) -> Response:
        """Change this node's advertise address, ports or manager hints. Containers keep running.

        The new address is kept even if the cluster is unreachable from it, because the machine has moved regardless.
        """
        async with self._lock:
            record = self._require_member()
            if record.engine_address and (request.address or request.data_path_addr or not request.manager_hints):
                raise FailedPrecondition(
                    "a node that uses Docker Engine has no advertise address",
                    remedy="Nothing needs to be done: other nodes use the address from which it connects.",
                )
            moved = _readdressed(record, request)
            changes_only_ports = replace(moved, port=record.port, raft_port=record.raft_port) == record
            if changes_only_ports and not (record.is_manager or request.manager_hints):
                self._write(moved)  # a worker uses the ports only once it is promoted
            elif moved != record or request.manager_hints:
                self.daemons.require_unlocked()
                if record.is_manager:
                    new_ports = sorted(_served_ports(moved) - _served_ports(record))
                    check_ports_free(record.listen_addr, new_ports, remedy="Nothing was changed.")
                await report(f"restarting this node's daemons at {moved.advertised_host or 'its address'}")
                await self.daemons.leave_cluster()
                remedy = (
                    "The new address is kept. Check that this machine and the managers can reach each other. If they "
                    "have moved too, add `--manager-addr HOST`."
                )
                try:
                    async with asyncio.timeout(REJOIN_SECONDS if request.manager_hints else None):
                        await self._start_as_member(moved, report, remedy=remedy)
                except TimeoutError:
                    self.daemons.start(moved)  # in case the timeout came first
                    return {"node_id": record.node_id, "pending": self.daemons.problem[0] or "no manager has answered"}
            return {"node_id": record.node_id}

    async def unlock(self, request: requests.Unlock, report: ReportProgress) -> Response:
        """Start the locked manager with an unlock key, which is kept for its next starts if it is the right one."""
        async with self._lock:
            self._require_member()
            await self.daemons.wait_until_locked()
            await self.daemons.unlock(request.key, report)
            return {}

    async def leave(self, request: requests.Leave, report: ReportProgress) -> Response:
        async with self._lock:
            try:
                record: NodeRecord | None = self._require_member()
            except FailedPrecondition:
                if not (request.force and path_exists(self._paths.node_file)):
                    raise
                record = None  # the record is damaged, and leaving is the only way out
            if record is not None and record.is_manager and not request.force:
                raise FailedPrecondition(
                    "You are attempting to leave the cluster on a node that is participating as a manager.",
                    remedy="Demote it first (`pyswarm node demote`), or use --force and accept that the others may "
                    "lose their quorum."
                    if any(manager.node_id != record.node_id for manager in record.managers)
                    else "Demote it first, after promoting another node (`pyswarm node promote`). It is the only "
                    "manager, so --force deletes the cluster with its services and secrets.",
                )
            await report("stopping this node's containers")
            if self.daemons.uses_docker_engine or (
                record is None and docker_engine.has_engine_agent_state(self._paths)
            ):
                warnings = await docker_engine.remove_tasks(self.daemons, self._run, seconds=LEAVE_SECONDS)
                await self._reset_node(with_worker=True)
                return {"node_id": record.node_id if record is not None else "", "warnings": warnings}
            has_left = await self.daemons.request_worker_leave(LEAVE_SECONDS)
            if not has_left:
                await self._remove_leftover_tasks(report)
            await self._reset_node(with_worker=not has_left)
            return {"node_id": record.node_id if record is not None else ""}

    # -- notifications from the daemons

    async def joined(self) -> Response:
        record = self.record()
        if record is not None and record.bootstrap is not None:
            self._write(transitions.became_member(record))
        self.daemons.has_joined.set()
        return {}

    async def session(self) -> Response:
        self.daemons.has_session.set()
        return {}

    async def left(self) -> Response:
        self.daemons.has_left.set()
        return {}

    async def names(self) -> Response:
        """Start or stop the DNS server. Takes no lock, because `leave` holds it while the worker makes this call."""
        await self.daemons.names.sync()
        return {}

    async def floating(self) -> Response:
        """Start or stop `pyswarm-floating`. Takes no lock, like `names`."""
        await self.daemons.floating.sync()
        return {}

    async def set_problem(self, request: requests.Problem) -> Response:
        self.daemons.problem = (request.message, request.remedy)
        return {}

    async def unlock_keys(self, request: requests.UnlockKeys) -> Response:
        self.daemons.manager.unlock_keys = request.keys
        return {}

    async def managers(self, request: requests.Managers) -> Response:
        record = self.record()
        if record is not None and (updated := transitions.with_managers(record, request.managers)) != record:
            self._write(updated)
        return {}

    async def moved(self, request: requests.Moved) -> Response:
        """Restart the daemons at the node's new address. Ignored during another operation: the worker repeats it."""
        if self._lock.locked() or not self.daemons.worker.is_supervised:
            return {}
        async with self._lock:
            record = self._require_member()
            moved = transitions.readdressed(record, request.address, is_behind_nat=not is_assigned(request.address))
            log.warning("this node's address has changed", addr=request.address, before=record.advertise_addr)
            self._write(moved)
            await self.daemons.worker.stop()
            if not record.advertise_name or moved.listen_addr != record.listen_addr:
                await self.daemons.manager.stop()
            if self.daemons.runtime.is_supervised:  # otherwise the machine is shutting down
                self.daemons.start(moved)
            return {}

    async def nat_confirmed(self, request: requests.NatConfirmed) -> Response:
        record = self.record()
        if record is not None and record.advertise_addr == request.address:
            self._write(transitions.with_nat_observer(record, request.manager))
        return {}

    async def role(self, request: requests.SetRole) -> Response:
        """Apply the role that the managers assigned: start the manager, or stop it and delete its state.

        If the promotion count has changed, a running manager is replaced by one that joins again.
        """
        async with self._lock:
            record = self._require_member()
            if (record.role, record.promotions) == (request.role, request.promotions):
                return {}
            log.info("changing role", role=request.role, promotions=request.promotions)
            self._write(transitions.demoted(record, request.promotions))
            await self.daemons.end_manager()
            if request.role == "manager":
                # Read the record again: the worker may have reported other managers meanwhile.
                self._write(transitions.promoted(self._require_member(), raft_id=_new_raft_id()))
                self.daemons.manager.start()
            return {}

    # -- helpers

    @asynccontextmanager
    async def _membership_transaction(self) -> AsyncIterator[None]:
        """Context in which a machine outside any cluster becomes a node. On failure, the attempt is rolled back."""
        async with self._lock:
            if (record := self.record()) is not None:
                remedy = 'Use "pyswarm leave" to leave this cluster and join another one.'
                if not (record.is_manager or record.engine_address):
                    remedy = f"To promote it, run `pyswarm node promote {record.node_id}` on a manager. {remedy}"
                raise FailedPrecondition(
                    "This node is already part of a cluster.",
                    remedy=remedy,
                    reason=Reason.ALREADY_IN_CLUSTER,
                )
            node_file.remove_cluster_state(self._paths)  # a crash may have left state from an earlier membership
            try:
                yield
            except BaseException:
                # Without a record, the worker knows nothing of this attempt and need not restart.
                await self._reset_node(with_worker=path_exists(self._paths.node_file))
                raise

    def _require_member(self) -> NodeRecord:
        """Return this node's record. Raises FailedPrecondition if it is not in a cluster."""
        record = self.record()
        if record is None:
            raise FailedPrecondition(NOT_IN_CLUSTER)
        return record

    def _write(self, record: NodeRecord) -> None:
        node_file.write(self._paths.node_file, record)

    def _record_identity(self, result: Mapping[str, Any]) -> NewNodeIdentity:
        """Return the new node's identity. If it includes an unlock key, set that for the manager."""
        identity = NewNodeIdentity.of(result)
        self.daemons.manager.unlock_keys = (identity.unlock_key,) if identity.unlock_key else ()
        return identity

    @staticmethod
    def _first_manager(
        identity: NewNodeIdentity, request: requests.NewNodeRequest, raft_id: str, *, is_new: bool
    ) -> NodeRecord:
        addresses = {"advertise_addr": request.advertise_addr, "listen_addr": request.listen_addr}
        record = transitions.first_manager(identity, **addresses, raft_id=raft_id, is_new=is_new)
        return _with_request_options(record, request)

    async def _start_as_member(self, record: NodeRecord, report: ReportProgress, *, remedy: str = ROLLED_BACK) -> None:
        """Write the record, and return once the daemons have joined the cluster with it."""
        self._write(record)
        await self.daemons.start_and_join(record, report, remedy=remedy)

    async def _remove_leftover_tasks(self, report: ReportProgress) -> None:
        """Remove tasks that the worker left behind, because it was not running or a container was slow to stop."""
        # Stop supervising the worker, so that it is not restarted meanwhile.
        await self.daemons.worker.stop(signal.SIGKILL)
        if not path_exists(self._paths.network_file):
            return  # a leaving worker removes this file last
        try:
            await self._run("pyswarm.worker.remains", {})
        except SwarmError as error:
            log.error("containers may have been left behind", reason=error.message)
            await report(f"containers may have been left behind: {error.message}")

    async def _reset_node(self, *, with_worker: bool) -> None:
        """Leave the cluster locally: stop the manager and remove this node's state.

        Images, standalone containers and their DNS names remain. With `with_worker`, also restart the worker, which may
        still consider itself a member.
        """
        await self.daemons.leave_cluster(with_worker=with_worker)
        self.daemons.manager.unlock_keys = ()
        # Delete the record first, so that after a crash the machine no longer counts as a cluster member.
        self._paths.node_file.unlink(missing_ok=True)
        node_file.remove_cluster_state(self._paths)
        await self.daemons.floating.sync()
        if self.daemons.uses_docker_engine:
            await self.daemons.switch_to_own_runtime()
        elif self.daemons.runtime.is_supervised:  # otherwise the machine is shutting down
            self.daemons.worker.start()
        await self._sync_dns_daemon()

    async def _sync_dns_daemon(self) -> None:
        try:
            await self.daemons.names.sync()
        except (SwarmError, OSError) as error:
            log.error("failed to start the DNS server for containers", reason=str(error))

    def _recover_certificates(self) -> None:
        """Undo a certificate replacement that a crash interrupted (common/pki/certificate_files.py)."""
        old = self._paths.certificates.with_name("certificates.old")
        if path_exists(old) and not path_exists(self._paths.certificates):
            old.rename(self._paths.certificates)


def _new_raft_id() -> str:
    # Avoid the `secrets` module, which loads OpenSSL.
    return os.urandom(8).hex()


def _with_request_options(record: NodeRecord, request: requests.NewNodeRequest) -> NodeRecord:
    record = _advertising(record, request.advertise_addr, request)
    record = transitions.with_ports(record, port=request.port, raft_port=request.raft_port)
    return replace(transitions.with_data_path(record, request.data_path_addr), labels=request.labels)


def _advertising(record: NodeRecord, address: str, source: requests.AddressSource) -> NodeRecord:
    if address != record.advertise_addr:
        record = replace(record, nat_observers=())  # or they would undo the user's choice
    record = replace(record, advertise_name=source.advertise_name, advertise_interface=source.advertise_interface)
    return transitions.readdressed(record, address, is_behind_nat=bool(address) and not is_assigned(address))


def _check_new_manager_ports(request: requests.NewNodeRequest, *, remedy: str = "") -> None:
    flags = "To run beside it, choose other ports, such as `--listen-addr 0.0.0.0:3377 --raft-port 8946`."
    ports = listening_ports(request.port, request.raft_port)
    check_ports_free(request.listen_addr, ports, remedy=f"{flags} {remedy}".rstrip())


def _readdressed(record: NodeRecord, request: requests.Readdress) -> NodeRecord:
    if request.address:
        record = _advertising(record, request.address, request)
    record = transitions.with_data_path(record, request.data_path_addr)
    record = replace(record, manager_hints=request.manager_hints or record.manager_hints)
    if request.closes_former_ports:
        record = replace(record, former_ports=())
    port, raft_port = request.port or record.port, request.raft_port or record.raft_port
    if (port, raft_port) == (record.port, record.raft_port):
        return record
    return transitions.moved_to_ports(record, port=port, raft_port=raft_port)


def _served_ports(record: NodeRecord) -> set[int]:
    return {port for base in (record.port, *record.former_ports) for port in listening_ports(base, record.raft_port)}
