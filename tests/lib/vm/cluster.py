"""A cluster of the two machines of pair.py, with probes for its networks: vm1 is the manager, vm2 the worker."""

import json
from dataclasses import dataclass, field

from lib.vm.machine import CommandResult
from lib.vm.pair import CARD, CabledMachine
from lib.vm.vm_node import TOOL, container_of, first_process, until

CLIENT_ADDRESS = "10.78.0.99"
"""Of a client that is no node: a namespace on vm2's card, which reaches vm1 alone."""

HEARTBEAT = "20s"
"""While an emulated processor starts a program, a node can miss heartbeats for longer than the default
period allows.
"""

LONG_ANSWER_BYTES = 200_000

_SERVE = f"""\
mkdir -p /www/cgi-bin; cd /www
printf '#!/bin/sh\\necho; echo $REMOTE_ADDR\\n' > cgi-bin/caller; chmod +x cgi-bin/caller
yes "$0" | head -c {LONG_ANSWER_BYTES} > long
exec httpd -f -p 0.0.0.0:80"""
"""Reports the client's address, and has a long page that repeats its argument."""


def web_server(word: str, *, on: CabledMachine, **others: object) -> dict[str, object]:
    """Return a service of a stack file whose long page repeats `word`."""
    return {
        "image": TOOL,
        "command": ["sh", "-c", _SERVE.replace("$", "$$"), word],
        "stop_grace_period": "1s",
        "deploy": {"placement": {"constraints": [f"node.hostname == {on.name}"]}},
        **others,
    }


@dataclass(frozen=True)
class TwoMachineCluster:
    manager: CabledMachine
    worker: CabledMachine
    _processes: dict[str, str] = field(default_factory=dict)

    @property
    def machines(self) -> tuple[CabledMachine, CabledMachine]:
        return self.manager, self.worker

    def form(self) -> None:
        manager, worker = self.machines
        manager.check("pyswarm", "init", "--advertise-addr", manager.address, "--dispatcher-heartbeat", HEARTBEAT)
        token = manager.check("pyswarm", "join-token", "--quiet", "worker").strip()
        worker.check("pyswarm", "join", "--token", token, f"{manager.address}:2377")
        worker.shell(f"""
            ip netns add client
            ip link add client link {CARD} netns client type macvlan
            ip -n client address add {CLIENT_ADDRESS}/24 dev client
            ip -n client link set client up""")

    def deploy(self, name: str, stack: dict[str, object]) -> None:
        """Deploy a stack, without waiting for its tasks."""
        script = f'printf %s "$0" > /root/stack.yml; pyswarm stack deploy --detach -c /root/stack.yml {name}'
        self.manager.check("bash", "-c", script, json.dumps(stack))

    def inside(self, machine: CabledMachine, service: str, *command: str) -> CommandResult:
        """Run a command in a service's container there; that is the same one all the while."""
        if service not in self._processes:
            self._processes[service] = first_process(machine, container_of(machine, service))
        entered = ("nsenter", "--target", self._processes[service], "--net", "--uts", "--mount", "--root", "--wd")
        return machine.run("timeout", "20", *entered, "/bin/busybox", *command)

    def fetch(self, machine: CabledMachine, service: str, url: str) -> str:
        """Return a page as a service's container gets it; "" if it does not."""
        ran = self.inside(machine, service, "wget", "-q", "-O", "-", url)
        return "" if ran.status else ran.output

    def fetch_from_outside(self, path: str) -> str:
        """Return a page as the client that is no node gets it from vm1's port 8080; "" if it does not."""
        url = f"http://{self.manager.address}:8080/{path}"
        ran = self.worker.run("ip", "netns", "exec", "client", "curl", "--silent", "--fail", "--max-time", "15", url)
        return "" if ran.status else ran.output

    def problems(self) -> str:
        """Return the network problems that the nodes report."""
        names = [machine.name for machine in self.machines]
        nodes = json.loads(self.manager.check("pyswarm", "node", "inspect", *names))
        return "\n".join(each["What"] for node in nodes for each in node["Status"].get("NetworkProblems") or ())

    def await_no_problems(self) -> None:
        until("no node has a network problem", lambda: not self.problems())
