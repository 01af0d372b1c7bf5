"""Certificate renewal: start at a random time in the second half of the validity period, and retry until it succeeds.

A node's agent and its manager each have a certificate, and both use this loop.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from itertools import count
from typing import NoReturn

from cryptography import x509

from pyswarm.common.backoff import Backoff
from pyswarm.common.clock import Clock
from pyswarm.common.entropy import Entropy
from pyswarm.common.log import get_logger
from pyswarm.proto.errors import CLOCK_REMEDY, NotFound, PermissionDenied, SwarmError

log = get_logger(__name__)

RENEWAL_FRACTION_MIN, RENEWAL_FRACTION_MAX = 0.5, 0.8
"""Renewal starts at a random fraction of the validity period in this range, so that nodes do not all renew at once."""

BACKOFF = Backoff(first_seconds=5.0, cap_seconds=3600.0)

LATE_BACKOFF = Backoff(first_seconds=0.5, cap_seconds=10.0)
"""Used once the certificate has expired: nothing works until it is renewed, and the managers may return at any time."""

CHECK_SECONDS = 5.0
"""The longest sleep. Timers do not notice when the clock is changed or the machine is suspended."""

PREMATURE_SECONDS = 30.0
"""A certificate that is still not yet valid after this long is renewed, because the issuer's clock was set back.

The delay is needed because a machine that has just booted may not know the time yet.
"""


def renewal_time(certificate: x509.Certificate, fraction: float) -> float:
    """Return the time (seconds since the epoch) at which `fraction` of a certificate's validity has elapsed."""
    begin, end = certificate.not_valid_before_utc.timestamp(), certificate.not_valid_after_utc.timestamp()
    return begin + (end - begin) * fraction


async def run_renewal(
    certificate: Callable[[], bytes],
    renew: Callable[[], Awaitable[object]],
    *,
    clock: Clock,
    entropy: Entropy,
    renew_now: asyncio.Event | None = None,
) -> NoReturn:
    """Renew the certificate whenever it is due, until cancelled.

    Args:
        certificate: returns the current certificate, as PEM.
        renew: replaces it. Raises SwarmError if it must be retried.
        renew_now: set to force a renewal now.
    """
    forced = renew_now or asyncio.Event()
    while True:
        schedule = _Schedule(certificate, entropy.uniform(RENEWAL_FRACTION_MIN, RENEWAL_FRACTION_MAX), clock)
        while not forced.is_set() and not schedule.is_due():
            with suppress(TimeoutError):
                async with asyncio.timeout(CHECK_SECONDS):
                    await forced.wait()
            schedule.reload()  # a root rotation may have replaced the certificate
        is_forced = forced.is_set()
        forced.clear()
        await _renew_with_retries(schedule, renew, is_forced=is_forced, entropy=entropy)


class _Schedule:
    """Decides whether the certificate is due for renewal at the current time."""

    def __init__(self, certificate: Callable[[], bytes], fraction: float, clock: Clock) -> None:
        self._source = certificate
        self._fraction = fraction
        self._clock = clock
        self._premature_since: float | None = None
        self.reload()

    def reload(self) -> None:
        self._certificate = x509.load_pem_x509_certificate(self._source())

    def is_due(self) -> bool:
        now, monotonic = self._clock.now(), self._clock.monotonic()
        if now >= renewal_time(self._certificate, 0.0):
            self._premature_since = None
            return now >= renewal_time(self._certificate, self._fraction)
        if self._premature_since is None:
            self._premature_since = monotonic
        return monotonic - self._premature_since >= PREMATURE_SECONDS

    def is_valid(self) -> bool:
        return renewal_time(self._certificate, 0.0) <= self._clock.now() <= renewal_time(self._certificate, 1.0)


async def _renew_with_retries(
    schedule: _Schedule, renew: Callable[[], Awaitable[object]], *, is_forced: bool, entropy: Entropy
) -> None:
    """Retry until the certificate is no longer due, because it was renewed or the clock was corrected."""
    for attempt in count():
        try:
            await renew()
        except SwarmError as error:
            is_refused = isinstance(error, PermissionDenied | NotFound)
            backoff = BACKOFF if schedule.is_valid() or is_refused else LATE_BACKOFF
            failure, remedy, reason = "failed to renew the certificate", error.remedy, error.message
        else:
            schedule.reload()
            if not schedule.is_due():
                return
            is_forced, backoff = False, BACKOFF
            failure = "the new certificate is already due for renewal"
            remedy, reason = CLOCK_REMEDY, "the clock may be wrong"
        pause = backoff.delay_seconds(attempt, entropy.uniform(0, 1))
        log.warning(failure, reason=reason, remedy=remedy, again_in_seconds=round(pause))
        await _pause(schedule, pause)
        if not is_forced and not schedule.is_due():
            return


async def _pause(schedule: _Schedule, seconds: float) -> None:
    """Sleep for `seconds`, or until the result of `is_due` or `is_valid` changes."""
    before = schedule.is_due(), schedule.is_valid()
    while seconds > 0 and (schedule.is_due(), schedule.is_valid()) == before:
        await asyncio.sleep(min(seconds, CHECK_SECONDS))
        seconds -= CHECK_SECONDS
