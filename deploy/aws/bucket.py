"""The deployment's private S3 bucket, for the template and for local package files. It must exist before the stack."""

from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.parse import quote

from pyswarm.deploy.aws.api import AwsApi, AwsError
from pyswarm.deploy.aws.config import CLUSTER_TAG
from pyswarm.deploy.machines.interface import Artefact, DeployError, Report

_MISSING = ("404", "NoSuchBucket", "NoSuchKey", "NotFound")
_PUBLIC_ACCESS_BLOCKS = ("BlockPublicAcls", "IgnorePublicAcls", "BlockPublicPolicy", "RestrictPublicBuckets")
_DELETE_BATCH_SIZE = 1000
"""The maximum number of keys that S3 accepts in one DeleteObjects call."""


@dataclass(frozen=True)
class Bucket:
    api: AwsApi
    stack: str
    account: str

    @property
    def name(self) -> str:
        return f"{self.stack}-{self.account}-{self.api.region}"

    def url_of(self, artefact: Artefact) -> str:
        """Return the URL from which machines download the package."""
        return artefact.url or f"s3://{self.name}/{_key_of(artefact)}"

    def exists(self) -> bool:
        return self._exists("head_bucket")

    def ensure(self) -> None:
        if not self.exists():
            # us-east-1 is selected by omitting the location.
            location = {"CreateBucketConfiguration": {"LocationConstraint": self.api.region}}
            self.api.call(
                "s3", "create_bucket", Bucket=self.name, **({} if self.api.region == "us-east-1" else location)
            )
        self._call("put_public_access_block", PublicAccessBlockConfiguration=dict.fromkeys(_PUBLIC_ACCESS_BLOCKS, True))
        self._call("put_bucket_tagging", Tagging={"TagSet": [{"Key": CLUSTER_TAG, "Value": self.stack}]})

    def put_package(self, artefact: Artefact, report: Report) -> None:
        if artefact.file is None or self._exists("head_object", Key=_key_of(artefact)):
            return
        report(f"uploading {artefact.name} to the bucket {self.name}")
        try:
            content = artefact.file.read_bytes()
        except OSError as error:
            raise DeployError(
                f"cannot read {artefact.path}: {error.strerror}", remedy="Pass --package again."
            ) from error
        self._call("put_object", Key=_key_of(artefact), Body=content)

    def put_template(self, file: Path) -> str:
        """Upload the template and return its URL. It exceeds the 51,200 bytes that CloudFormation accepts inline."""
        self._call("put_object", Key=file.name, Body=file.read_bytes())
        return f"{self.api.endpoint('s3')}/{self.name}/{quote(file.name)}"

    def delete(self) -> None:
        if not self.exists():
            return
        objects = self.api.paginate(
            "s3", "list_objects_v2", "Contents", Bucket=self.name, ExpectedBucketOwner=self.account
        )
        keys = [{"Key": item["Key"]} for item in objects]
        for start in range(0, len(keys), _DELETE_BATCH_SIZE):
            self._call("delete_objects", Delete={"Objects": keys[start : start + _DELETE_BATCH_SIZE]})
        self._call("delete_bucket")

    def _exists(self, action: str, **parameters: object) -> bool:
        try:
            self._call(action, **parameters)
        except AwsError as error:
            if error.kind not in _MISSING:
                raise
            return False
        return True

    def _call(self, action: str, **parameters: object) -> Any:
        # Bucket names are global, so another account could own this one.
        return self.api.call("s3", action, Bucket=self.name, ExpectedBucketOwner=self.account, **parameters)


def _key_of(artefact: Artefact) -> str:
    # In an S3 URL a plus means a space. Machines detect a package's kind from its content.
    return f"{artefact.sha256}/{artefact.name.replace('+', '_')}"
