"""Upload a local package to the cluster's private container, which machines read with their managed identities."""

import email.utils
import hashlib

from pyswarm.deploy.azure.provider.config import blob_name
from pyswarm.deploy.azure.provider.errors import RETRY_REMEDY, at
from pyswarm.deploy.azure.provider.group import TAG, ResourceGroup
from pyswarm.deploy.azure.provider.rest import AzureResponse
from pyswarm.deploy.machines.interface import Artefact, DeployError


def is_uploaded(group: ResourceGroup, artefact: Artefact) -> bool:
    """Whether the package's blob exists. Also False if this login has no read access yet."""
    accounts = group.rest.list_all("list storage accounts", f"{group.path}/providers/Microsoft.Storage/storageAccounts")
    endpoints = [at(a, "properties", "primaryEndpoints", "blob") for a in accounts if at(a, "tags", TAG)]
    return any(blobs and _blob_request(group, "HEAD", blobs, artefact).status == 200 for blobs in endpoints)


def upload(group: ResourceGroup, artefact: Artefact, *, blobs: str) -> None:
    """Upload the package unless it is already there. `blobs` is the storage account's blob endpoint."""
    group.report(f"uploading {artefact.name}; the permission may take a few minutes to propagate")
    remedy = f"New role assignments may still be propagating, or a policy blocks the storage account. {RETRY_REMEDY}"
    for _ in group.rest.poll("get permission to upload", minutes=15, remedy=remedy):
        status = _blob_request(group, "HEAD", blobs, artefact).status
        if status == 200:
            return
        # A role propagates to Azure's servers one by one, so read access does not imply write access.
        if (
            status != 403
            and (response := _blob_request(group, "PUT", blobs, artefact, _content(artefact))).status != 403
        ):
            response.checked(f"upload {artefact.name}")
            return


def _content(artefact: Artefact) -> bytes:
    assert artefact.file is not None
    remedy = "Pass --package again."
    try:
        content = artefact.file.read_bytes()
    except OSError as error:
        raise DeployError(f"cannot read {artefact.file}: {error.strerror}", remedy=remedy) from error
    if hashlib.sha256(content).hexdigest() != artefact.sha256:
        raise DeployError(f"{artefact.file} has changed since its checksum was recorded", remedy=remedy)
    return content


def _blob_request(
    group: ResourceGroup, method: str, blobs: str, artefact: Artefact, content: bytes | None = None
) -> AzureResponse:
    headers = {"x-ms-version": "2023-11-03", "x-ms-date": email.utils.formatdate(usegmt=True)}
    if content is not None:
        headers |= {"x-ms-blob-type": "BlockBlob", "Content-Type": "application/octet-stream"}
    url = f"{blobs}packages/{blob_name(artefact)}"
    return group.rest.send(method, url, audience="https://storage.azure.com", body=content, headers=headers)
