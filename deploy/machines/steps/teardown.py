"""`down`: delete a whole deployment, and remove its record only when the provider reports no leftovers."""

from pyswarm.deploy.machines import records
from pyswarm.deploy.machines.interface import DeployError
from pyswarm.deploy.machines.steps.deployment import Deployment


def down(deployment: Deployment) -> None:
    with records.locked(deployment.folder, seen=deployment.record):
        deployment.provider.destroy()
        if left := deployment.provider.leftovers():
            raise DeployError(
                "\n  ".join([f"this is left of {deployment.name}:", *left]),
                remedy="Run the same command again. To see to the rest yourself: `pyswarm deploy down --forget`.",
            )
        records.forget(deployment.folder)
