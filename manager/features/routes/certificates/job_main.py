"""The child process for one ACME job: the job as JSON on standard input, its outcome on standard output."""

import os
import shlex
import socket
import sys
from importlib.util import find_spec

import msgspec
from msgspec.structs import replace

from pyswarm.common.interpreter import python_command
from pyswarm.common.pki.client_tls import system_ca_variables
from pyswarm.manager.features.routes.certificates.jobs import (
    AcmeFailed,
    AcmeJob,
    AcmeOutcome,
    DnsJob,
    OrderPlaced,
    PlaceOrder,
)
from pyswarm.manager.features.routes.certificates.self_test import check_challenge_url


def execute(job: AcmeJob) -> AcmeOutcome:
    needs_extra = isinstance(job, DnsJob) or job.account.dns is not None
    if needs_extra and not (find_spec("lexicon") and find_spec("dns")):
        install = shlex.join(python_command("-m", "pip", "install", "dns-lexicon<4", "tldextract>=5.4"))
        return AcmeFailed(
            "unavailable",
            f"the DNS challenge needs the Python package dns-lexicon, which manager {socket.gethostname()} lacks",
            f"On every manager, install pyswarm's extra `dns`. Here: `{install}`. No restart is needed.",
        )
    if isinstance(job, DnsJob):
        from pyswarm.manager.features.routes.certificates.dns_provider import call_provider

        return call_provider(job)
    self_test = None
    if isinstance(job, PlaceOrder) and job.account.dns is None:
        self_test = check_challenge_url(job.host, job.http_port, thumbprint=job.account.thumbprint)
        if self_test is not None and not job.may_order_untested:
            return self_test
    # Imported late: failing self-tests are repeated often, and the import is most of a job's CPU time.
    from pyswarm.manager.features.routes.certificates.acme_client import call_ca

    outcome = call_ca(job)
    return replace(outcome, self_test=self_test) if isinstance(outcome, OrderPlaced | AcmeFailed) else outcome


if __name__ == "__main__":
    os.environ.update(system_ca_variables())  # some DNS providers use xmlrpc or urllib
    sys.stdout.buffer.write(msgspec.json.encode(execute(msgspec.json.decode(sys.stdin.buffer.read(), type=AcmeJob))))
