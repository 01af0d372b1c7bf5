"""Read the user's default subscription and region from the environment and from the files of the Azure CLI."""

import configparser
import json
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import webencodings

from pyswarm.deploy.azure.provider.errors import at
from pyswarm.deploy.azure.provider.subscription.restrictions import region_name
from pyswarm.deploy.machines.interface import DeployError

_PROFILE_REMEDY = "Run `az login`, or pass --subscription."
_CONFIG_REMEDY = "Correct the file, or pass --region."


@dataclass(frozen=True)
class Setting:
    value: str
    source: str


@dataclass(frozen=True)
class AzureSettings:
    environment: Mapping[str, str]

    def subscription(self) -> Setting | None:
        if setting := self._variable("AZURE_SUBSCRIPTION_ID"):
            return setting
        defaults = [item["id"] for item in self._profile() if at(item, "isDefault") is True]
        return Setting(defaults[0], "`az account show`") if defaults else None

    def known_subscriptions(self) -> list[str]:
        """Return the IDs of the subscriptions that `az` has logged in to, in all tenants."""
        return [item["id"].lower() for item in self._profile()]

    def region(self) -> Setting | None:
        setting = self._variable("AZURE_DEFAULTS_LOCATION") or self._configured_region()
        return Setting(region_name(setting.value), setting.source) if setting else None

    @property
    def _directory(self) -> Path:
        return Path(self.environment.get("AZURE_CONFIG_DIR") or "~/.azure").expanduser()

    def _variable(self, name: str) -> Setting | None:
        value = self.environment.get(name, "").strip()
        return Setting(value, name) if value else None

    def _profile(self) -> list[Any]:
        file = self._directory / "azureProfile.json"
        try:
            items = at(json.loads(_read(file, remedy=_PROFILE_REMEDY).strip() or "{}"), "subscriptions") or []
        except (ValueError, RecursionError) as error:
            raise DeployError(f"{file} is not valid JSON: {error}", remedy=_PROFILE_REMEDY) from error
        if not isinstance(items, list) or not all(isinstance(at(item, "id"), str) for item in items):
            raise DeployError(f"{file} has no valid list of subscriptions", remedy=_PROFILE_REMEDY)
        # A login without subscriptions is stored under its tenant's ID.
        return [
            item
            for item in items
            if at(item, "environmentName") in (None, "AzureCloud") and item["id"] != at(item, "tenantId")
        ]

    def _configured_region(self) -> Setting | None:
        file = self._directory / "config"
        parser = configparser.ConfigParser(interpolation=None, inline_comment_prefixes=("#", ";"))
        try:
            parser.read_file(_read(file, remedy=_CONFIG_REMEDY).splitlines())
        except configparser.Error as error:
            # The error's own text quotes the line, which may hold a storage key.
            line = getattr(error, "lineno", None) or at(getattr(error, "errors", ()), 0, 0)
            raise DeployError(
                f"{file} has an invalid or repeated entry in line {line}", remedy=_CONFIG_REMEDY
            ) from None
        value = parser.get("defaults", "location", fallback="").strip("\"'")
        return Setting(value, "`az config get defaults.location`") if value else None


def _read(file: Path, *, remedy: str) -> str:
    """Return "" for a missing file. `az` writes UTF-8 with a byte order mark, and Windows PowerShell writes UTF-16."""
    try:
        content = file.read_bytes()
    except FileNotFoundError:
        return ""
    except OSError as error:
        raise DeployError(f"cannot read {file}: {error.strerror}", remedy=remedy) from error
    text, _ = webencodings.decode(content, "utf-8", errors="replace")
    return text
