"""Command-line options of the AWS provider, available without importing boto3."""

from pyswarm.deploy.aws.shape import SYSTEMS
from pyswarm.deploy.machines.cloud_options import CLOUD_OPTIONS
from pyswarm.deploy.machines.interface import Offer, Option, Provider, ProviderContext


def _open(context: ProviderContext) -> Provider:
    from pyswarm.deploy.aws.api import AwsApi
    from pyswarm.deploy.aws.provider import AwsProvider

    return AwsProvider(context, AwsApi(context.options.text("region"), profile=context.options.text("profile")))


OFFER = Offer(
    example="--name shop --region eu-west-1 --package dist/pyswarm_*.deb --admin-from 203.0.113.7 "
    "--ssh-key ~/.ssh/id_ed25519.pub",
    options=(
        Option("region", "As eu-west-1.", "REGION", is_required=True, is_fixed=True),
        Option("profile", "Of ~/.aws/config; else the credentials that `aws` would take.", "NAME"),
        *CLOUD_OPTIONS,
        Option("manager-size", "Default: t3.medium, or t4g.medium for an Arm package.", "TYPE"),
        Option("worker-size", "As --manager-size; up to four give spot a choice.", "TYPE", is_repeated=True),
        Option("disk-size", "Of a worker's disk and a manager's data volume.", "GIB", default="30"),
        Option("system", f"{', '.join(SYSTEMS)}. Default: the one that the package is for.", "NAME", is_fixed=True),
        Option("network", "The machines' addresses: a /16 in 10.0.0.0/9.", "CIDR", "10.0.0.0/16", is_fixed=True),
    ),
    open=_open,
)
