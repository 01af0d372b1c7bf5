"""What a rolling upgrade from the previous release, 0.7.0, needs of this one (pure). The next release empties it.

Each name states one fact about that release's daemons or clients. Code that exists only because of the fact refers to
the name, as in `if previous_release.MANAGERS_LACK_RESTARTS and ...`, so that deleting the name makes the type checker
list that code. Stored data is a different matter: it must open for ever, and manager/migrations converts it.

Every command imports this module, so it imports nothing of pyswarm.
"""

from typing import Final

# Its managers, as this release's clients and agents meet them.

MANAGERS_LACK_RESTARTS: Final = True
"""They refuse `UpdateServiceRequest.restart` and `ApplyStackRequest.restarted_services` as unknown fields."""

# Its agents and runtimes, as this release's managers and clients meet them.

# Its clients, as this release's daemons meet them.
