"""The options of `pyswarm deploy up azure`. Azure's library is imported when the provider is opened."""

from pyswarm.deploy.machines.cloud_options import CLOUD_OPTIONS
from pyswarm.deploy.machines.interface import Offer, Option, Provider, ProviderContext


def _open(context: ProviderContext) -> Provider:
    from pyswarm.deploy.azure.provider.login import Login
    from pyswarm.deploy.azure.provider.provider import AzureProvider
    from pyswarm.deploy.azure.provider.rest import Endpoints, RestClient

    return AzureProvider(context, RestClient(Endpoints.of_environment(), Login().token))


OFFER = Offer(
    example="--subscription ID --region westeurope --package pyswarm.deb --admin-from 203.0.113.7 "
    "--ssh-key ~/.ssh/id_ed25519.pub",
    options=(
        Option("subscription", "Its id, which `az account show` prints.", "ID", is_required=True, is_fixed=True),
        Option("region", "As `az account list-locations` names it.", "NAME", is_required=True, is_fixed=True),
        Option("zones", "The availability zones to spread over, or `none`.", "LIST", "1,2,3"),
        Option("manager-size", "Of managers that are made from now on.", "SIZE", "Standard_D2s_v5"),
        Option("worker-size", "Of workers that are made from now on.", "SIZE", "Standard_D2s_v5"),
        Option("disk-size", "For state, images and volumes, on each node.", "GIB", "64", is_fixed=True),
        Option("image", "With cloud-init and the package's Python.", "URN", "Debian:debian-12:12-gen2:latest"),
        *CLOUD_OPTIONS,
    ),
    open=_open,
)
