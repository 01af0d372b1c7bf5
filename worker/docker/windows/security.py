"""Protect the agent's data and program from users who are not administrators.

The service runs as SYSTEM, so whoever can change its program or its configuration controls the machine. By default,
every user can create directories in ProgramData and in the root of a drive.
"""

import os
import stat
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

import pywintypes
import win32api
import win32file
import win32security

from pyswarm.proto.errors import FailedPrecondition, PermissionDenied
from pyswarm.worker.docker.windows.access_rules import (
    ADMINISTRATORS,
    SYSTEM_ACCOUNTS,
    FileSecurity,
    Grant,
    untrusted_writer,
)

_PRIVATE_SDDL: Final = "D:P(A;OICI;FA;;;BA)(A;OICI;FA;;;SY)"
"""Full access for Administrators and SYSTEM, inherited by the contents. Nothing is inherited from the parent."""


def require_administrator() -> None:
    """Raises PermissionDenied."""
    if not win32security.CheckTokenMembership(None, win32security.ConvertStringSidToSid(ADMINISTRATORS)):
        raise PermissionDenied(
            "this command needs administrator rights",
            remedy='Open PowerShell with "Run as administrator", and run the command there.',
        )


def make_private(directory: Path) -> None:
    """Restrict an existing directory and its contents to Administrators and SYSTEM. Raises OSError.

    Docker gives a container's secrets the same ACL. Inside the container, ContainerAdministrator and SYSTEM can read
    them, and ContainerUser cannot.
    """
    information = win32security.DACL_SECURITY_INFORMATION | win32security.PROTECTED_DACL_SECURITY_INFORMATION
    descriptor = _private_descriptor()
    with _as_os_error(directory):
        acl = descriptor.GetSecurityDescriptorDacl()
        win32security.SetNamedSecurityInfo(
            str(directory), win32security.SE_FILE_OBJECT, information, None, None, acl, None
        )


def prepare_data_directory(directory: Path) -> bool:
    """Create a private directory, or take over one that an administrator prepared. Return whether it is new.

    Raises FailedPrecondition if another user owns or can change anything in it, or OSError.
    """
    attributes = pywintypes.SECURITY_ATTRIBUTES()
    attributes.SECURITY_DESCRIPTOR = _private_descriptor()
    try:
        with _as_os_error(directory):
            win32file.CreateDirectory(str(directory), attributes)
    except FileExistsError:
        pass
    else:
        return True
    remedy = f"Inspect {directory}, delete it, and run the command again."
    _refuse_link(directory, remedy)
    if (owner := _security_of(directory).owner) not in _trusted_accounts():
        raise FailedPrecondition(f"{directory} already exists and belongs to {_account_name(owner)}", remedy=remedy)
    # Do this first, so that no file can be added after the check.
    make_private(directory)
    _check_tree(directory, remedy)
    return False


def check_program_directory(directory: Path) -> None:
    """Raises FailedPrecondition unless only administrators can change or replace the program."""
    program_files = Path(os.environ["PROGRAMFILES"])
    remedy = f"Unpack the archive again, directly into {program_files}, and run pyswarm-agent from there."
    if directory.parent != program_files:
        raise FailedPrecondition(
            f"cannot install a service from {directory}: other users may be able to replace it", remedy=remedy
        )
    _check_tree(directory, remedy)


def _check_tree(directory: Path, remedy: str) -> None:
    trusted, pending = _trusted_accounts(), [directory]
    while pending:
        path = pending.pop()
        _refuse_link(path, remedy)
        if (writer := untrusted_writer(_security_of(path), trusted)) is not None:
            raise FailedPrecondition(
                f"{_account_name(writer)} can change {path}, which the service would use as SYSTEM", remedy=remedy
            )
        if path.is_dir():
            pending += path.iterdir()


def _refuse_link(path: Path, remedy: str) -> None:
    # `is_symlink` is false for junctions, which every user can create.
    with _as_os_error(path):
        attributes = win32api.GetFileAttributes(str(path))
    if attributes & stat.FILE_ATTRIBUTE_REPARSE_POINT:
        raise FailedPrecondition(f"{path} is a link to another place", remedy=remedy)


def _security_of(path: Path) -> FileSecurity:
    information = win32security.OWNER_SECURITY_INFORMATION | win32security.DACL_SECURITY_INFORMATION
    with _as_os_error(path):
        descriptor = win32security.GetFileSecurity(str(path), information)
    owner = win32security.ConvertSidToStringSid(descriptor.GetSecurityDescriptorOwner())
    if (acl := descriptor.GetSecurityDescriptorDacl()) is None:
        return FileSecurity(owner, None)
    entries = [acl.GetAce(index) for index in range(acl.GetAceCount())]
    grants = (
        Grant(win32security.ConvertSidToStringSid(sid), access_mask)
        for (ace_type, _flags), access_mask, *_, sid in entries
        if ace_type == win32security.ACCESS_ALLOWED_ACE_TYPE
    )
    return FileSecurity(owner, tuple(grants))


def _trusted_accounts() -> frozenset[str]:
    """Include the current user: depending on the machine's policy, an administrator owns the files they create."""
    token = win32security.OpenProcessToken(win32api.GetCurrentProcess(), win32security.TOKEN_QUERY)
    user, _attributes = win32security.GetTokenInformation(token, win32security.TokenUser)
    return SYSTEM_ACCOUNTS | {win32security.ConvertSidToStringSid(user)}


def _account_name(sid: str) -> str:
    try:
        return str(win32security.LookupAccountSid(None, win32security.ConvertStringSidToSid(sid))[0])
    except pywintypes.error:  # a deleted account, or its domain is unreachable
        return sid


def _private_descriptor() -> Any:
    return win32security.ConvertStringSecurityDescriptorToSecurityDescriptor(
        _PRIVATE_SDDL, win32security.SDDL_REVISION_1
    )


@contextmanager
def _as_os_error(path: Path) -> Iterator[None]:
    try:
        yield
    except pywintypes.error as error:
        raise OSError(0, error.strerror, str(path), error.winerror) from error
