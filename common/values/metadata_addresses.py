"""The addresses at which clouds give a machine its credentials and its user data (pure)."""

from typing import Final

METADATA_ADDRESSES: Final = (
    "169.254.169.254",  # nearly every cloud
    "168.63.129.16",  # Azure's WireServer
    "100.100.100.200",  # Alibaba Cloud
    "169.254.0.23",  # Tencent Cloud
    "169.254.42.42",  # Scaleway
    "fd00:42::42",  # Scaleway
    "fd00:ec2::254",  # AWS
    "fd20:ce::254",  # Google Cloud
    "fd00:c1::a9fe:a9fe",  # Oracle Cloud
    "fd00:a9fe:a9fe::1",  # Akamai
)
