"""Run one ACME job in a child process, because the `acme` library blocks and would stay in the manager's memory."""

import os
from typing import Final

from pyswarm.common.log import get_logger
from pyswarm.manager.child_job import ChildJobFailed, module_command, run_child_job
from pyswarm.manager.features.routes.certificates.jobs import (
    AcmeFailed,
    AcmeJob,
    AcmeOutcome,
    CheckProvider,
    DnsCredentials,
    DnsJob,
)
from pyswarm.proto.errors import FailedPrecondition

log = get_logger(__name__)

COMMAND: Final = module_command(f"{__package__}.job_main")
TIMEOUT_SECONDS: Final = 120.0

_DNS_ENVIRONMENT: Final = {
    # dns-lexicon would download the public suffix list, and cache it in the home directory.
    "TLDEXTRACT_PUBLIC_SUFFIX_LIST_URLS": "",
    "TLDEXTRACT_CACHE": "",
    "TLDEXTRACT_CACHE_PATH": "",
    "TLDEXTRACT_CACHE_FILE": "",
    # Only the secret supplies credentials. AWS's configuration can also name a program to run.
    "NETRC": os.devnull,
    "AWS_CONFIG_FILE": os.devnull,
    "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
    "AWS_EC2_METADATA_DISABLED": "true",
}


async def check_credentials(credentials: DnsCredentials) -> None:
    """Have the library check the provider and the options in its secret. Raises FailedPrecondition."""
    if isinstance(outcome := await run_in_process(CheckProvider(credentials)), AcmeFailed):
        raise FailedPrecondition(outcome.error, remedy=outcome.remedy)


async def run_in_process(job: AcmeJob) -> AcmeOutcome:
    """Run the job and return its outcome. If the process itself fails, the outcome is an `AcmeFailed`."""
    environment = None
    if isinstance(job, DnsJob):
        environment = {name: os.environ[name] for name in os.environ if not name.startswith("AWS_")} | _DNS_ENVIRONMENT
    try:
        outcome: AcmeOutcome = await run_child_job(
            COMMAND, job, AcmeOutcome, timeout_seconds=TIMEOUT_SECONDS, environment=environment
        )
    except TimeoutError:
        if isinstance(job, DnsJob):
            return AcmeFailed(
                "unavailable",
                f"DNS provider {job.credentials.provider} did not answer within {TIMEOUT_SECONDS:g} seconds",
                "Check the provider's status, and the managers' firewall.",
            )
        return _failure(f"timed out after {TIMEOUT_SECONDS:g} seconds")
    except ChildJobFailed as failure:
        if failure.stderr:
            log.error("the ACME client crashed", host=job.host, stderr=failure.stderr)
        return _failure(str(failure))
    return outcome


def _failure(problem: str) -> AcmeFailed:
    return AcmeFailed("unavailable", f"the ACME client {problem}", "See the manager's log on the leader.")
