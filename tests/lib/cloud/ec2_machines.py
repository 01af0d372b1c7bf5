"""QEMU machines for the instances of the AWS mock. cloud-init detects them as EC2 instances."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from lib.aws.metadata import Instance
from lib.aws.mock import AwsMock, aws_mock
from lib.cloud.cloud_network import GATEWAY, METADATA, cloud_network, serving
from lib.cloud.fleet import Fleet
from lib.cloud.machine import CloudMachine, as_ec2

_DATA_VOLUME = "/dev/disk/by-id/nvme-Amazon_Elastic_Block_Store_vol0123"


@contextmanager
def aws_with_machines(disk: Path, folder: Path) -> Iterator[tuple[AwsMock, Fleet]]:
    def made(instance: Instance) -> CloudMachine:
        return CloudMachine(
            disk,
            folder / instance.id,
            address=instance.address,
            public_address=instance.public_address,
            firmware=as_ec2(),
            user="admin",
            environment=f"AWS_ENDPOINT_URL={aws.url}",
            data_link=_DATA_VOLUME if instance.role == "manager" else "",
        )

    def listed() -> dict[str, Callable[[], CloudMachine]]:
        return {instance.id: partial(made, instance) for instance in aws.machines()}

    with (
        cloud_network(),
        aws_mock(GATEWAY) as aws,
        serving(aws.metadata_server((METADATA, 80))),
        Fleet(listed) as fleet,
    ):
        yield aws, fleet
