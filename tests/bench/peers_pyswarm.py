"""pyswarm's side of peers.py: the managers and simulated agents of scale.py, and a lab."""

import asyncio
from pathlib import Path
from typing import Any

from lib.labs.cluster import daemon_pid
from lib.scale.fleet import AGENTS_PER_PROCESS, Fleet
from lib.scale.managers import Managers
from peers_interface import (
    REPLICA_MEMORY_MIB,
    REPLICA_MILLICPUS,
    SERVERS,
    SLEEP,
    ControlPlane,
    RealCluster,
    lab_name,
    poll_until,
)

from pyswarm.common.pki.csr import make_csr
from pyswarm.common.rpc.client import open_channel, open_unix_channel
from pyswarm.common.rpc.expired import bootstrap_address
from pyswarm.common.rpc.tls import Certificates, channel_credentials, pinned_root_credentials
from pyswarm.deploy.lab import demo
from pyswarm.deploy.lab.lab import Lab
from pyswarm.proto.codec.messages import to_message
from pyswarm.proto.model.spec import ContainerSpec, ReplicatedMode, ServiceMode, ServiceSpec, TaskSpec
from pyswarm.proto.model.states import NodeState, TaskState
from pyswarm.proto.model.users import UserRole, UserSpec
from pyswarm.proto.v1 import control_pb2 as pb
from pyswarm.proto.v1 import control_pb2_grpc, types_pb2, users_pb2, users_pb2_grpc


class PyswarmControlPlane(ControlPlane):
    name = "pyswarm"

    async def start(self) -> None:
        self._managers = Managers(self.directory)
        self._managers.start_first()
        leader = self._managers.all[0]
        async with open_unix_channel(leader.paths.manager_socket) as channel:
            self._root_ca = (await control_pb2_grpc.ControlStub(channel).GetCluster(pb.GetClusterRequest())).root_ca
            user = users_pb2.CreateUserRequest(spec=to_message(UserSpec("bench", UserRole.ADMIN), users_pb2.UserSpec))
            invitation = (await users_pb2_grpc.UsersStub(channel).CreateUser(user)).invitation
        for _ in range(SERVERS - 1):
            self._managers.join(self._root_ca.join_tokens.manager)
        certificates = await redeem_invitation(invitation, leader.api, self._root_ca.certificate_pem)
        self._control = control_pb2_grpc.ControlStub(
            open_channel(leader.api, channel_credentials(lambda: certificates))
        )

    async def add_nodes(self, count: int) -> None:
        self._fleet = fleet = Fleet(self.directory)
        await fleet.launch(-(-count // AGENTS_PER_PROCESS))
        token, root_pem = self._root_ca.join_tokens.worker, self._root_ca.certificate_pem
        await fleet.join(count, token=token, root_pem=root_pem, managers=self._managers.addresses)
        await fleet.until(lambda _: fleet.open == count)
        await fleet.ignore_assignments()

    async def place(self, name: str, replicas: int) -> None:
        """No call counts placed tasks, but a new task's first update is its placement, unless no node fits."""
        spec = service_spec(name, replicas, "registry:5000/app:1")
        spec.task_template.resources.reservations.nano_cpus = REPLICA_MILLICPUS * 1_000_000
        spec.task_template.resources.reservations.memory_bytes = REPLICA_MEMORY_MIB << 20
        service = await self._control.CreateService(pb.CreateServiceRequest(spec=spec))
        request = pb.WatchRequest(kinds=["task"], service_id=service.id, after_version=service.version)
        updated: set[str] = set()
        async for message in (watch := self._control.Watch(request)):
            updated.update(event.id for event in message.events if event.action == "update")
            if len(updated) == replicas:
                watch.cancel()
                return
        raise RuntimeError("the manager ended the watch")

    async def verify(self, name: str, replicas: int) -> None:
        tasks = (await self._control.ListTasks(pb.ListTasksRequest(service_ids=[name]))).tasks
        placed = sum(task.status.state == TaskState.ASSIGNED for task in tasks)
        if placed != replicas:
            raise RuntimeError(f"only {placed} of {replicas} replicas have a node; raise --nodes")

    def pids(self) -> list[int]:
        return [manager.process.pid for manager in self._managers.all]


class PyswarmLab(RealCluster):
    async def start(self, workers: int) -> None:
        self._lab = lab = Lab.create(lab_name(self.directory), managers=1, workers=workers, labs=self.directory)
        lab.start_network()
        lab.form_cluster()
        self._image = demo.push_web_image(lab, "1")
        self._control: Any = control_pb2_grpc.ControlStub(open_unix_channel(lab.host("m1").manager_socket))

    async def run(self, name: str, replicas: int) -> None:
        spec = service_spec(name, replicas, self._image)
        spec.task_template.placement.constraints.append("node.role==worker")
        spec.task_template.resources.limits.memory_bytes = REPLICA_MEMORY_MIB << 20
        service = await self._control.CreateService(pb.CreateServiceRequest(spec=spec))
        async for _ in (watch := self._control.Watch(pb.WatchRequest(kinds=["task"], service_id=service.id))):
            response = await self._control.ListServices(pb.ListServicesRequest(ids=[service.id]))
            if response.statuses[0].running == replicas:
                watch.cancel()
                return
        raise RuntimeError("the manager ended the watch")

    async def remove(self, name: str) -> None:
        await self._control.RemoveService(pb.RemoveServiceRequest(id=name))
        await poll_until(lambda: asyncio.to_thread(has_no_containers, self._lab.host("w1").state))

    async def running_tasks(self, name: str) -> dict[str, str]:
        response = await self._control.ListTasks(pb.ListTasksRequest(service_ids=[name]))
        hostnames = {node.id: node.description.hostname for node in response.nodes}
        return {
            task.id: hostnames[task.node_id]
            for task in response.tasks
            if task.status.state == task.desired_state == TaskState.RUNNING
        }

    def signal_agent(self, worker: str, signal_name: str) -> None:
        host = self._lab.host(worker)
        host.run("kill", f"-{signal_name}", str(daemon_pid(host, "pyswarm-worker")))

    def power_off(self, worker: str) -> None:
        self._lab.kill(worker)

    async def power_on(self, worker: str) -> None:
        async def are_all_ready() -> bool:
            nodes = (await self._control.ListNodes(pb.ListNodesRequest())).nodes
            return all(node.status.state == NodeState.READY for node in nodes)

        self._lab.boot(worker)
        await poll_until(are_all_ready)


async def redeem_invitation(invitation: str, manager: str, root_pem: str) -> Certificates:
    key_pem, csr_pem = make_csr()
    request = users_pb2.CertifyUserRequest(key=users_pb2.KeyRequest(csr_pem=csr_pem), invitation=invitation)
    async with open_channel(bootstrap_address(manager), pinned_root_credentials(root_pem.encode())) as channel:
        response = await users_pb2_grpc.UserBootstrapStub(channel).CertifyUser(request)
    return Certificates(root_pem.encode(), response.certificate_pem.encode(), key_pem.encode())


def service_spec(name: str, replicas: int, image: str) -> types_pb2.ServiceSpec:
    # As the first process of a container, `sleep` ignores SIGTERM.
    template = TaskSpec(container_spec=ContainerSpec(image=image, command=SLEEP, stop_signal="SIGKILL"))
    mode = ServiceMode(replicated=ReplicatedMode(replicas=replicas))
    return to_message(ServiceSpec(name=name, task_template=template, mode=mode), types_pb2.ServiceSpec)


def has_no_containers(host_root: Path) -> bool:
    return not any(host_root.glob("var/lib/pyswarm/runtime/containers/[!.]*"))


CONTROL_PLANE, REAL_CLUSTER = PyswarmControlPlane, PyswarmLab
