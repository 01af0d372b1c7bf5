"""A deployment's resource group: create it, and delete it together with what Azure would retain.

Ownership is determined by a tag. Another group with the same name is never changed.
"""

import secrets
from dataclasses import dataclass
from typing import Any

from pyswarm.deploy.azure.provider.refusals import AGAIN, Refused, at
from pyswarm.deploy.azure.provider.rest import Rest
from pyswarm.deploy.machines.port import DeployError, Say

TAG = "pyswarm-cluster"
_GENERATION = "pyswarm-generation"
_AT_ONCE = "Microsoft.Compute/virtualMachines,Microsoft.Compute/virtualMachineScaleSets"


@dataclass(frozen=True)
class Group:
    rest: Rest
    subscription_id: str
    cluster: str
    say: Say

    @property
    def name(self) -> str:
        return f"pyswarm-{self.cluster}"

    @property
    def subscription(self) -> str:
        return f"/subscriptions/{self.subscription_id}"

    @property
    def path(self) -> str:
        return f"{self.subscription}/resourceGroups/{self.name}"

    def check(self, region: str) -> Any:
        """Return the group, or None if it does not exist yet. Raise if it cannot be used."""
        found = self._find()
        if found is None:
            return None
        if not self._is_ours(found):
            raise DeployError(
                f"the resource group {self.name} exists, and pyswarm has not made it", remedy="Take another --name."
            )
        if at(found, "properties", "provisioningState") == "Deleting":
            raise DeployError(
                f"the resource group {self.name} is being deleted",
                remedy=f"`pyswarm deploy down --name {self.cluster}` waits until it is gone.",
            )
        if found["location"] != region:
            raise DeployError(
                f"the resource group {self.name} is in {found['location']}",
                remedy=f"Give --region {found['location']}, or another --name.",
            )
        return found

    def ensure(self, region: str) -> str:
        """Create the group if it is missing, and return its generation.

        The generation is part of the vaults' names: a deleted vault that could not be purged keeps its name for 7 days.
        """
        found = self.check(region)
        if found is None:
            body = {"location": region, "tags": {TAG: self.cluster, _GENERATION: secrets.token_hex(4)}}
            found = self.rest.manage("PUT", self.path, body=body).checked(f"make the group {self.name}").json
            self.say(f"made the resource group {self.name}")
        return str(at(found, "tags", _GENERATION))

    def resources(self) -> list[Any]:
        return self.rest.listed(f"list {self.name}", f"{self.path}/resources")

    def delete(self) -> None:
        found = self._find()
        if found is not None and self._is_ours(found):
            self._refuse_to_delete_what_is_not_ours()
            self.say(f"deleting the resource group {self.name}")
            # Force it, or each machine is given several minutes of notice.
            query = {"forceDeletionTypes": _AT_ONCE}
            self.rest.operate(f"delete {self.name}", "DELETE", self.path, query=query, minutes=45)
        for vault in self._deleted_vaults():
            where = f"{self.subscription}/providers/Microsoft.KeyVault/locations/{vault['properties']['location']}"
            try:
                path = f"{where}/deletedVaults/{vault['name']}/purge"
                self.rest.operate(f"purge the key vault {vault['name']}", "POST", path, minutes=15)
                self.say(f"purged the key vault {vault['name']}")
            except Refused as error:
                # The vault costs nothing and blocks nothing; `leftovers` lists it.
                self.say(error.message)

    def leftovers(self) -> list[str]:
        left = [
            f"deleted key vault {each['name']}: it costs nothing, and Azure purges it within 7 days"
            for each in self._deleted_vaults()
        ]
        if self._is_ours(self._find()):
            left += [f"resource group {self.name}", *(f"{each['type']} {each['name']}" for each in self.resources())]
        return left

    def _find(self) -> Any:
        return self.rest.find(f"look for the resource group {self.name}", self.path)

    def _is_ours(self, resource: Any) -> bool:
        return bool(at(resource, "tags", TAG) == self.cluster)

    def _refuse_to_delete_what_is_not_ours(self) -> None:
        # Resources that Azure creates for a machine are named after the scale set, and those for scanning a storage
        # account after the account.
        resources = self.resources()
        starts = (f"{self.cluster}-managers", f"{self.cluster}-workers")
        starts += tuple(
            each["name"] for each in resources if self._is_ours(each) and "/storageAccounts" in each["type"]
        )
        others = [each for each in resources if not self._is_ours(each) and not each["name"].lower().startswith(starts)]
        if others:
            names = ", ".join(f"{each['type']} {each['name']}" for each in others[:10])
            raise DeployError(
                f"{self.name} holds what pyswarm has not made, so nothing was deleted: {names}",
                remedy=f"Move that to another group, or delete all with `az group delete --name {self.name}`. {AGAIN}",
            )

    def _deleted_vaults(self) -> list[Any]:
        vaults = self.rest.listed(
            "list deleted vaults", f"{self.subscription}/providers/Microsoft.KeyVault/deletedVaults"
        )
        return [
            each
            for each in vaults
            if self._is_ours(each["properties"])
            and str(at(each, "properties", "vaultId")).lower().startswith(f"{self.path.lower()}/")
        ]
