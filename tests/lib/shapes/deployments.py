"""Shapes of the machines of a deployment."""

from lib.shapes.parts import Work, shape

from pyswarm.deploy.machines.interface import DesiredCluster, Machine, MachineState, Role
from pyswarm.deploy.machines.steps.cluster_state import Node, cluster_state_of
from pyswarm.deploy.machines.steps.policy import in_upgrade_order, surplus


@shape(surplus, "half of the workers go, from many zones")
def _(size: int) -> Work:
    machines = [Machine(f"w{n}", Role.WORKER, MachineState.RUNNING, f"a{n}", zone=f"z{n // 4}") for n in range(size)]
    nodes = [Node(f"n{n}", address=f"a{n}") for n in range(size) if n % 10]
    return lambda: in_upgrade_order(
        surplus(cluster_state_of(machines, nodes).members, DesiredCluster("x", 1, size // 2, None))
    )
